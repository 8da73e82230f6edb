//! Parses Java's configuration formats: properties files, `-D` options and JAAS files.

/// One login module in a section of a JAAS file.
pub(super) struct LoginModule {
    pub(super) class: String,
    pub(super) options: Vec<(String, String)>,
}

#[derive(PartialEq, Eq)]
enum Token {
    Word(String),
    Mark(char),
}

/// Parses a properties file. Values are trimmed, as ZooKeeper trims them.
pub(super) fn properties(text: &str) -> Vec<(String, String)> {
    let (mut pairs, mut lines) = (Vec::new(), text.lines().map(str::trim_start));
    while let Some(first) = lines.next() {
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = first.to_owned();
        while line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1 {
            line.pop();
            line.push_str(lines.next().unwrap_or_default());
        }
        let (name, rest) = line.split_at(line.find(['=', ':', ' ', '\t']).unwrap_or(line.len()));
        let value = rest.trim_start().strip_prefix(['=', ':']).unwrap_or(rest);
        pairs.push((name.to_owned(), unescape(value.trim())));
    }
    pairs
}

fn unescape(text: &str) -> String {
    let (mut plain, mut letters) = (String::new(), text.chars());
    while let Some(letter) = letters.next() {
        plain.extend(match letter {
            '\\' => match letters.next() {
                Some('u') => {
                    let digits: String = letters.by_ref().take(4).collect();
                    u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32)
                }
                Some('t') => Some('\t'),
                Some('n') => Some('\n'),
                Some('r') => Some('\r'),
                other => other,
            },
            letter => Some(letter),
        });
    }
    plain
}

/// Parses one `-DNAME=VALUE`; `None` for any other option.
pub(super) fn property(option: &str) -> Option<(String, String)> {
    let assignment = option.strip_prefix("-D")?;
    let (name, value) = assignment.split_once('=').unwrap_or((assignment, ""));
    Some((name.to_owned(), value.to_owned()))
}

/// Finds the `-D` options in a shell script or in a list of options. Variables are not expanded.
pub(super) fn properties_in_script(text: &str) -> Vec<(String, String)> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words =
        lines.flat_map(|line| line.split_whitespace().take_while(|it| !it.starts_with('#')));
    let option = |word: &str| {
        let word = word.replace(['"', '\'', '\\'], "");
        let assigned = word.split_once("=-D").map(|(_, rest)| format!("-D{rest}"));
        property(&word).or_else(|| property(&assigned?))
    };
    words.filter_map(option).collect()
}

/// Returns the login modules in one section of a JAAS file; `None` if there is no such section.
pub(super) fn login_modules(text: &str, section: &str) -> Result<Option<Vec<LoginModule>>, String> {
    let tokens = tokens(text)?;
    let start = [Token::Word(section.to_owned()), Token::Mark('{')];
    let Some(at) = tokens.windows(2).position(|pair| pair == start) else { return Ok(None) };
    let body =
        tokens[at + 2..].split(|token| *token == Token::Mark('}')).next().unwrap_or_default();
    let malformed = || format!("the section {section} is malformed");
    let module = |tokens: &[Token]| {
        let [Token::Word(class), Token::Word(_), options @ ..] = tokens else {
            return Err(malformed());
        };
        let option = |tokens: &[Token]| match tokens {
            [Token::Word(name), Token::Mark('='), Token::Word(value)] => {
                Ok((name.clone(), value.clone()))
            }
            _ => Err(malformed()),
        };
        let options = options.chunks(3).map(option).collect::<Result<_, _>>()?;
        Ok(LoginModule { class: class.clone(), options })
    };
    let modules = body.split(|token| *token == Token::Mark(';')).filter(|it| !it.is_empty());
    modules.map(module).collect::<Result<_, _>>().map(Some)
}

fn tokens(text: &str) -> Result<Vec<Token>, String> {
    const MARKS: [char; 4] = ['{', '}', ';', '='];
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = if rest.starts_with("//") {
            rest.find('\n').unwrap_or(rest.len())
        } else if rest.starts_with("/*") {
            rest.find("*/").ok_or("a comment has no end")? + 2
        } else if MARKS.contains(&first) {
            tokens.push(Token::Mark(first));
            1
        } else if first == '"' || first == '\'' {
            let mut is_escaped = false;
            let end = rest[1..].find(|letter| {
                let is_end = letter == first && !is_escaped;
                is_escaped = letter == '\\' && !is_escaped;
                is_end
            });
            let end = end.ok_or("a quoted value has no end")?;
            tokens.push(Token::Word(unescape(&rest[1..=end])));
            end + 2
        } else {
            let end = rest.find(|it: char| it.is_whitespace() || MARKS.contains(&it));
            let end = end.unwrap_or(rest.len());
            tokens.push(Token::Word(rest[..end].to_owned()));
            end
        };
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined(pairs: &[(String, String)]) -> Vec<String> {
        pairs.iter().map(|(name, value)| format!("{name}|{value}")).collect()
    }

    #[test]
    fn properties_have_three_separators_escapes_and_continuations() {
        let text =
            "# c\n! c\n a = 1 \nb:2\nc 3\nserver.1=h\\:1\\:2\nd=x,\\\n   y\ne\nf=\\u00e4\\\\\n";
        let expected = ["a|1", "b|2", "c|3", "server.1|h:1:2", "d|x,y", "e|", "f|ä\\"];
        assert_eq!(joined(&properties(text)), expected);
    }

    #[test]
    fn options_are_found_in_a_script_but_not_in_its_comments() {
        let text = "# -Da=0\nexport FLAGS=\"-Db=1 -Xmx1g \\\n  -Dc=x:y= $FLAGS\" # -Dd=0\n";
        assert_eq!(joined(&properties_in_script(text)), ["b|1", "c|x:y="]);
    }

    #[test]
    fn only_the_named_section_of_a_jaas_file_is_read() {
        let text = "QuorumServer { m required user_q=\"q\"; };\n/* Server { m required user_c=c; }; */\n\
            Server{ m required // user_old=\"x\"\n user_a = \"};\\\"//\" user_b=b user_e=\"\";};";
        let modules = login_modules(text, "Server").unwrap().unwrap();
        assert_eq!(joined(&modules[0].options), ["user_a|};\"//", "user_b|b", "user_e|"]);
        assert!(login_modules(text, "Client").unwrap().is_none());
        assert!(login_modules("Server { m required a=\"b; };", "Server").is_err());
        assert!(login_modules("Server { m required a; };", "Server").is_err());
    }
}
