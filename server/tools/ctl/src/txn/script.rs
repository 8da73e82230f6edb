//! Parses the script format of `etcdctl txn`, which has three blocks: comparisons, requests to run
//! on success, and requests to run on failure.
//!
//! An empty line ends each block, and two in a row leave a block empty. Words are parsed as in
//! etcdctl 3.4 and 3.5. etcdctl silently ignores extra words, an unclosed quote, and lines after
//! the last block; this parser rejects them.

use protocol::{Condition, KeyRange, Operation, Order, Property, Relation, Scan};

use super::super::outcome::Failure;
use super::expected;
use super::line::{Line, SyntaxError, Word};

/// The interactive prompt for each of the three blocks of a transaction.
const BLOCKS: [&str; 3] =
    ["compares:", "success requests (get, put, del):", "failure requests (get, put, del):"];

const COMPARES: &str = "value, version, create, mod or counter, as in mod(\"key\") > \"0\" (an empty line ends the compares)";
const REQUESTS: &str = "put, get or del";

/// A parser that reads a transaction script line by line.
pub(super) struct Script<'a, L> {
    /// The name of the input in error messages.
    pub(super) name: &'a str,
    pub(super) lines: L,
    /// The number of the last line read, starting at 1.
    pub(super) number: usize,
}

impl<L: Iterator<Item = Result<String, Failure>>> Script<'_, L> {
    /// Parses the script's three blocks: comparisons, success requests and failure requests. Reads
    /// no input beyond the third block. Before each block, calls `prompt` with that block's prompt
    /// text.
    pub(super) fn read(&mut self, mut prompt: impl FnMut(&str)) -> Result<Operation, Failure> {
        let [compares, success, failure] = BLOCKS;
        prompt(compares);
        let conditions = self.block(compare)?;
        prompt(success);
        let then = self.block(request)?;
        prompt(failure);
        let otherwise = self.block(request)?;
        if conditions.is_empty() && then.is_empty() && !otherwise.is_empty() {
            let message = format!(
                "{}: the success block is empty, and without compares the failure block never runs",
                self.name
            );
            return Err(
                Failure::usage(message).hint("start the input with one empty line, not two")
            );
        }
        Ok(Operation::If { conditions, then, otherwise })
    }

    /// Fails if any input follows the script's third and last block.
    pub(super) fn end(&mut self) -> Result<(), Failure> {
        let rest = self.block(|line| {
            Err(line.expected("nothing after the third block (each empty line ends a block)"))
        });
        rest.map(|_: Vec<()>| ())
    }

    fn block<T>(
        &mut self,
        read: impl Fn(&mut Line<'_>) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, Failure> {
        let mut block = Vec::new();
        for text in self.lines.by_ref() {
            self.number += 1;
            let text = text?;
            let mut line = Line::new(&text);
            if line.is_at_end() {
                break;
            }
            let part = read(&mut line).and_then(|part| line.end().map(|()| part));
            block.push(part.map_err(|SyntaxError { column, found, expectation }| {
                let location = format!("{}: line {}, column {column}", self.name, self.number);
                expected(&location, &found, &expectation)
            })?);
        }
        Ok(block)
    }
}

/// What a comparison examines. etcdctl has no `counter`.
enum Target {
    Value,
    Counter,
    Property(Property),
}

/// Parses one line of the comparison block, such as `mod("key") > "0"`.
fn compare(line: &mut Line<'_>) -> Result<Condition, SyntaxError> {
    let unknown = line.expected(COMPARES);
    let target = match line.take_while(|letter| letter.is_ascii_alphabetic()) {
        "value" | "val" => Target::Value,
        "counter" => Target::Counter,
        "version" | "ver" => Target::Property(Property::Version),
        "create" | "c" => Target::Property(Property::CreateRevision),
        "mod" | "m" => Target::Property(Property::ModRevision),
        _ => return Err(unknown),
    };
    line.symbol('(')?;
    let key = line.quoted()?.key()?;
    line.symbol(')')?;
    let unknown = line.expected("=, !=, < or >");
    let sign = line.take_while(|letter| "=!<>".contains(letter));
    let relation = Relation::ALL.into_iter().find(|relation| relation.sign() == sign);
    let relation = relation.ok_or(unknown)?;
    let nothing = line.expected("a quoted value to compare with");
    let with = line.operand()?.ok_or(nothing)?;
    Ok(match target {
        Target::Counter => {
            let number = with.text().parse().map_err(|_| with.expected("a 64-bit integer"))?;
            Condition::counter(key, relation, number)
        }
        Target::Value => Condition::Value { key: key.into(), relation, value: with.bytes.into() },
        Target::Property(property) => Condition::number(key, property, relation, with.number()?),
    })
}

/// Parses a request: `put key value`, `get key` or `del key`, with options.
fn request(line: &mut Line<'_>) -> Result<Operation, SyntaxError> {
    let unknown = line.expected(REQUESTS);
    match line.take_while(|letter| !letter.is_whitespace()) {
        "put" => put(line),
        "get" => get(line).map(Operation::Read),
        "del" => delete(line).map(Operation::Delete),
        _ => Err(unknown),
    }
}

fn put(line: &mut Line<'_>) -> Result<Operation, SyntaxError> {
    let words = words(line, |option, _| {
        Err(option.expected(
            "a key and a value (put has no options; quote an argument that starts with a dash)",
        ))
    })?;
    let [key, value] = <[Word; 2]>::try_from(words).map_err(|words| {
        wrong_count(line, &words, 2, "a key and a value, quoted if they contain spaces")
    })?;
    Ok(Operation::put(key.key()?, value.bytes))
}

fn get(line: &mut Line<'_>) -> Result<Scan, SyntaxError> {
    let mut scan = Scan::new(KeyRange::all());
    let mut selection = Selection::Words;
    let words = words(line, |option, line| {
        match option.text() {
            "--prefix" => selection = Selection::Prefix,
            "--from-key" => selection = Selection::FromKey,
            "--keys-only" => scan.keys_only = true,
            "--limit" => scan.limit = argument(line, "a number")?.number()?,
            "--order" => {
                let order = argument(line, ORDERS)?;
                scan.order = match order.text().to_ascii_uppercase().as_str() {
                    "ASCEND" => Order::Ascending,
                    "DESCEND" => Order::Descending,
                    _ => return Err(order.expected(ORDERS)),
                };
            }
            _ => {
                return Err(
                    option.expected("--prefix, --from-key, --keys-only, --limit or --order")
                );
            }
        }
        Ok(())
    })?;
    scan.range = selection.range(line, &words)?;
    Ok(scan)
}

const ORDERS: &str = "ASCEND or DESCEND";

fn delete(line: &mut Line<'_>) -> Result<KeyRange, SyntaxError> {
    let mut selection = Selection::Words;
    let words = words(line, |option, _| {
        selection = match option.text() {
            "--prefix" => Selection::Prefix,
            "--from-key" => Selection::FromKey,
            _ => return Err(option.expected("--prefix or --from-key")),
        };
        Ok(())
    })?;
    selection.range(line, &words)
}

/// Returns the positional arguments of a request. For each option, calls `option` with the option
/// and the rest of the line. `--` ends the options.
fn words(
    line: &mut Line<'_>,
    mut option: impl FnMut(&Word, &mut Line<'_>) -> Result<(), SyntaxError>,
) -> Result<Vec<Word>, SyntaxError> {
    let mut words = Vec::new();
    let mut options_ended = false;
    loop {
        if let Some(found) = (!options_ended).then(|| line.option()).flatten() {
            if found.text() == "--" {
                options_ended = true;
            } else {
                option(&found, line)?;
            }
        } else if let Some(word) = line.word()? {
            words.push(word);
        } else {
            return Ok(words);
        }
    }
}

/// Consumes the value of an option.
fn argument(line: &mut Line<'_>, expectation: &str) -> Result<Word, SyntaxError> {
    let nothing = line.expected(expectation);
    line.word()?.ok_or(nothing)
}

/// Builds the syntax error for a request with too few or too many arguments.
fn wrong_count(line: &Line<'_>, words: &[Word], most: usize, expectation: &str) -> SyntaxError {
    words.get(most).map_or_else(|| line.expected(expectation), |word| word.expected(expectation))
}

/// How the arguments of a request select keys.
#[derive(Clone, Copy)]
enum Selection {
    /// A single key, or a start key and an exclusive end key.
    Words,
    /// All keys with the argument as a prefix.
    Prefix,
    /// All keys from the argument onward.
    FromKey,
}

impl Selection {
    fn range(self, line: &Line<'_>, words: &[Word]) -> Result<KeyRange, SyntaxError> {
        let (most, expectation) = match self {
            Selection::Words => (2, "a key, optionally followed by a range end"),
            Selection::Prefix | Selection::FromKey => (1, "one key"),
        };
        if words.is_empty() || words.len() > most {
            return Err(wrong_count(line, words, most, expectation));
        }
        let mut keys = words.iter().map(Word::key).collect::<Result<Vec<_>, _>>()?.into_iter();
        let first = keys.next().expect("the request has at least one key");
        Ok(match (self, keys.next()) {
            (Selection::Prefix, _) => KeyRange::prefix(first),
            (Selection::Words, None) => KeyRange::key(first),
            // etcd uses a single zero byte for an unbounded range end.
            (Selection::Words, Some(end)) if end == b"\0" => KeyRange::from(first),
            (Selection::Words, Some(end)) => KeyRange::between(first, end),
            (Selection::FromKey, _) => KeyRange::from(first),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Operation, String> {
        let lines = text.lines().map(|line| Ok(line.to_owned()));
        let mut script = Script { name: "stdin", lines, number: 0 };
        let read = script.read(|_| {}).and_then(|operation| script.end().map(|()| operation));
        read.map_err(|failure| failure.message)
    }

    fn one_compare(line: &str) -> Result<Condition, String> {
        let Operation::If { conditions, .. } = read(line)? else {
            unreachable!("a script parses to an `If`")
        };
        Ok(conditions.into_iter().next().expect("one compare"))
    }

    fn one_request(line: &str) -> Result<Operation, String> {
        let Operation::If { then, .. } = read(&format!("\n{line}"))? else {
            unreachable!("a script parses to an `If`")
        };
        Ok(then.into_iter().next().expect("one request"))
    }

    /// Uses the example from etcdctl's manual.
    #[test]
    fn blocks_end_with_an_empty_line_and_the_last_one_with_the_input() {
        let text = "mod(\"key1\") > \"0\"\n\nput key1 \"overwrote-key1\"\n\nput key1 \"created-key1\"\nput key2 \"some extra key\"";
        let expected = Operation::If {
            conditions: vec![Condition::number(
                "key1",
                Property::ModRevision,
                Relation::Greater,
                0,
            )],
            then: vec![Operation::put("key1", "overwrote-key1")],
            otherwise: vec![
                Operation::put("key1", "created-key1"),
                Operation::put("key2", "some extra key"),
            ],
        };
        assert_eq!(read(text).as_ref(), Ok(&expected));
        assert_eq!(read(&format!("{text}\n\n\n")).as_ref(), Ok(&expected));
        assert_eq!(read(&text.replace('\n', " \t\r\n")), Ok(expected));
    }

    #[test]
    fn two_empty_lines_leave_a_block_empty() {
        let Ok(Operation::If { then, otherwise, .. }) = read("ver(\"k\") = \"0\"\n\n\nget k\n")
        else {
            panic!("the script should parse")
        };
        assert_eq!((then, otherwise), (vec![], vec![Operation::get("k")]));
    }

    /// Regression test: with two empty lines before the requests, the parser put the requests in
    /// the failure block. The command then printed SUCCESS without doing anything.
    #[test]
    fn unreachable_failure_block_is_rejected() {
        assert!(read("\n\nput k v").unwrap_err().contains("success block is empty"));
        assert!(read("\nget k\n\nput k v").is_ok());
        assert!(read("\n\n").is_ok());
    }

    #[test]
    fn each_block_is_prompted_for_and_later_input_is_not_read() {
        let mut lines = ["", "put k v", "", "", "left"].map(|line| Ok(line.to_owned())).into_iter();
        let mut prompts = Vec::new();
        let mut script = Script { name: "stdin", lines: lines.by_ref(), number: 0 };
        assert!(script.read(|what| prompts.push(what.to_owned())).is_ok());
        assert_eq!(prompts, BLOCKS);
        assert_eq!(lines.count(), 1);
    }

    #[test]
    fn compares_follow_etcdctl_syntax() {
        let number =
            |property, relation, number| Condition::number("k", property, relation, number);
        for (line, expected) in [
            (r#"value("k") = "v""#, Condition::value("k", "v")),
            (r#"val("k")="v""#, Condition::value("k", "v")),
            ("value(`k`) = `a \"b\"`", Condition::value("k", "a \"b\"")),
            (r#"value("\x00\n") = """#, Condition::value(&b"\0\n"[..], "")),
            (r#"version("k") = "1""#, number(Property::Version, Relation::Equal, 1)),
            (r#"ver("k") != "1""#, number(Property::Version, Relation::NotEqual, 1)),
            (r#"create("k") < "7""#, number(Property::CreateRevision, Relation::Less, 7)),
            (r#"c("k") > 7"#, number(Property::CreateRevision, Relation::Greater, 7)),
            (r#" m ( "k" ) > "0" "#, number(Property::ModRevision, Relation::Greater, 0)),
        ] {
            assert_eq!(one_compare(line).as_ref(), Ok(&expected), "{line}");
        }
    }

    #[test]
    fn requests_follow_etcdctl_syntax() {
        let read = |range| Operation::Read(Scan::new(range));
        let last = Scan {
            order: Order::Descending,
            limit: 1,
            keys_only: true,
            ..Scan::new(KeyRange::prefix("k"))
        };
        for (line, expected) in [
            ("put k v", Operation::put("k", "v")),
            (r#"put "a key" 'it is "so"'"#, Operation::put("a key", "it is \"so\"")),
            (r#"put k {"a":1}"#, Operation::put("k", "{\"a\":1}")),
            (r#"put k "\xff\101\u00fc\"""#, Operation::put("k", &b"\xffA\xc3\xbc\""[..])),
            (r#"put k """#, Operation::put("k", "")),
            ("put -- k --v", Operation::put("k", "--v")),
            ("put -\t-", Operation::put("-", "-")),
            (r#"put k "--v""#, Operation::put("k", "--v")),
            ("get k", read(KeyRange::key("k"))),
            ("get a c", read(KeyRange::between("a", "c"))),
            (r#"get a "\x00""#, read(KeyRange::from("a"))),
            ("get --prefix k", read(KeyRange::prefix("k"))),
            ("get k --from-key", read(KeyRange::from("k"))),
            ("get k --prefix --order=descend --limit 1 --keys-only", Operation::Read(last)),
            ("del k", Operation::delete("k")),
            ("del k --prefix", Operation::Delete(KeyRange::prefix("k"))),
            ("del a c", Operation::Delete(KeyRange::between("a", "c"))),
        ] {
            assert_eq!(one_request(line).as_ref(), Ok(&expected), "{line}");
        }
    }

    #[test]
    fn parse_errors_give_the_position_and_the_expected_input() {
        for (text, location, found, expectation) in [
            ("put k v", "line 1, column 1", "`put k v`", "an empty line ends the compares"),
            (
                "lease(\"k\") = \"1\"",
                "line 1, column 1",
                "`lease(\"k\") = \"1\"`",
                "value, version",
            ),
            ("mod(k) > 0", "line 1, column 5", "`k) > 0`", "a quoted string"),
            ("mod(\"\") > 0", "line 1, column 5", "an empty string", "a key"),
            ("mod(\"k\") => 0", "line 1, column 10", "`=> 0`", "=, !=, < or >"),
            ("mod(\"k\") > \"x\"", "line 1, column 12", "`x`", "a non-negative integer"),
            ("mod(\"k\") > ", "line 1, column 11", "the end of the line", "compare with"),
            ("mod(\"k\") > 0 or", "line 1, column 14", "`or`", "the end of the line"),
            ("\n\tputt k v", "line 2, column 2", "`putt k v`", "put, get or del"),
            ("\nput k", "line 2, column 6", "the end of the line", "a key and a value"),
            ("\nput k two words", "line 2, column 11", "`words`", "quoted if"),
            ("\nput k v --lease=1", "line 2, column 9", "`--lease`", "no options"),
            ("\nput k \"open", "line 2, column 7", "`\"open`", "a closing \""),
            ("\nput k \"a\"b", "line 2, column 10", "`b`", "a space"),
            ("\nput k \"\\q\"", "line 2, column 8", "`\\q\"`", "an escape"),
            ("\nput k “v”", "line 2, column 7", "`“v”`", "\" or '"),
            ("\nget a b c", "line 2, column 9", "`c`", "a range end"),
            ("\nget a b --prefix", "line 2, column 7", "`b`", "one key"),
            ("\nget k --limit -1", "line 2, column 15", "`-1`", "a non-negative integer"),
            ("\nget k --order up", "line 2, column 15", "`up`", "ASCEND or DESCEND"),
            ("\ndel --prefix", "line 2, column 13", "the end of the line", "one key"),
            ("\ndel \"\" --prefix", "line 2, column 5", "an empty string", "a key"),
            ("\n\n\nget k", "line 4, column 1", "`get k`", "nothing after the third block"),
        ] {
            let message = read(text).expect_err(text);
            let beginning = format!("stdin: {location}: found {found}, expected ");
            assert!(
                message.starts_with(&beginning) && message.contains(expectation),
                "{text}: {message}"
            );
        }
    }
}
