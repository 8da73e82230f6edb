//! Parses transactions from JSON, which supports every kind of operation.
//!
//! Field names match the output of `-o json`, including the `_hex` suffix for binary data. Errors
//! give their location as a `jq` path.

use bytes::Bytes;
use protocol::{
    Condition, Filter, KeyRange, Lifetime, NewMessage, Operation, Order, Property, Relation, Scan,
};

use self::input::{Fields, JsonValue};
use super::super::outcome::Failure;
use crate::log::json::from_object;

mod input;
mod unique;

const NUMBERED_RULE: &str = "no `if` or `put_sequential` in a transaction with a `put_numbered`; \
    a `require` can replace an `if`";

type Result<T> = std::result::Result<T, Failure>;

/// Parses the transaction in `text`. `name` identifies the input in error messages.
pub(super) fn transaction(name: &str, text: &str) -> Result<Vec<Operation>> {
    let value = unique::parse(text).map_err(|error| Failure::usage(format!("{name}: {error}")))?;
    let all = JsonValue::top(name, &value);
    let inputs = if value.is_object() { vec![all] } else { all.list()? };
    let operations = inputs.iter().map(operation).collect::<Result<_>>()?;
    let find = |field| inputs.iter().find(|input| input.value.get(field).is_some());
    if find("put_numbered").is_some()
        && let Some(other) = find("if").or_else(|| find("put_sequential"))
    {
        return Err(other.expected(NUMBERED_RULE));
    }
    Ok(operations)
}

/// Parses an operation in a branch of an `if`.
fn branch_operation(input: &JsonValue<'_>) -> Result<Operation> {
    if input.value.get("put_numbered").is_some() {
        return Err(input.expected(NUMBERED_RULE));
    }
    operation(input)
}

fn list<T>(input: &JsonValue<'_>, read: impl Fn(&JsonValue<'_>) -> Result<T>) -> Result<Vec<T>> {
    input.list()?.iter().map(read).collect()
}

fn operation(input: &JsonValue<'_>) -> Result<Operation> {
    let mut fields = input.fields()?;
    let operation = if let Some(conditions) = fields.take("if") {
        let conditions = list(&conditions, condition)?;
        let mut branch =
            |name| fields.take(name).map_or(Ok(vec![]), |then| list(&then, branch_operation));
        Operation::If { conditions, then: branch("then")?, otherwise: branch("else")? }
    } else if let Some(required) = fields.take("require") {
        Operation::Require(condition(&required)?)
    } else if let Some(put) = fields.take("put") {
        let (key, value, life) = self::put(&put, "key")?;
        Operation::Put { key, value, life }
    } else if let Some(get) = fields.take("get") {
        Operation::Read(scan(&get)?)
    } else if let Some(delete) = fields.take("del") {
        Operation::Delete(deleted_range(&delete)?)
    } else if let Some(add) = fields.take("add") {
        self::add(&add)?
    } else if let Some(put) = fields.take("put_numbered") {
        let (prefix, value, life) = self::put(&put, "prefix")?;
        Operation::put_numbered(life, prefix, value)
    } else if let Some(put) = fields.take("put_sequential") {
        let (prefix, value, life) = self::put(&put, "prefix")?;
        Operation::PutSequential { prefix, value, life }
    } else if let Some(advance) = fields.take("advance") {
        self::advance(&advance)?
    } else if let Some(append) = fields.take("log_append") {
        log_append(&append)?
    } else if input.value.get("append").is_some() {
        let failure = input.expected("`put_numbered`, which has replaced `append`");
        return Err(
            failure.hint("it writes a key; `log_append` and `holdfast log append` append to a log")
        );
    } else {
        return Err(fields.missing_field_error());
    };
    fields.end()?;
    Ok(operation)
}

/// Parses the key, value and lifetime of a put. `key` names the JSON field to read the key from:
/// `key` for a plain put, or `prefix` for a numbered or a sequential put.
fn put(input: &JsonValue<'_>, key: &'static str) -> Result<(Bytes, Bytes, Lifetime)> {
    let mut fields = input.fields()?;
    let key = fields.take_key(key)?.ok_or_else(|| fields.missing_field_error())?;
    let (value, encoding) =
        fields.take_bytes("value").ok_or_else(|| fields.missing_field_error())?;
    let life = if let Some(ttl) = fields.take("ttl_ms") {
        Lifetime::Millis(ttl.number()?)
    } else if let Some(session) = fields.take("session") {
        Lifetime::Session(session.number()?)
    } else {
        Lifetime::Endless
    };
    fields.end()?;
    Ok((key, value.bytes(encoding)?, life))
}

/// Parses the range of a `del`, which has no end only if the input says so.
fn deleted_range(input: &JsonValue<'_>) -> Result<KeyRange> {
    let mut fields = input.fields()?;
    let range = range(&mut fields)?;
    let has_from = ["from", "from_hex"].iter().any(|name| input.value.get(name).is_some());
    if has_from && range.end.is_none() {
        let to_end = fields.take("to_end").map_or(Ok(false), |it| it.boolean())?;
        if !to_end {
            return Err(input.expected(
                "a field `to`, `\"to_end\": true` to delete all later keys, or `key` for one key",
            ));
        }
    }
    fields.end()?;
    Ok(range)
}

fn advance(input: &JsonValue<'_>) -> Result<Operation> {
    let mut fields = input.fields()?;
    let key = fields.take_key("key")?.ok_or_else(|| fields.missing_field_error())?;
    let token = fields.required_field("token")?;
    fields.end()?;
    Ok(Operation::Advance { key, token: token.number()? })
}

fn log_append(input: &JsonValue<'_>) -> Result<Operation> {
    let mut fields = input.fields()?;
    let log = fields.take_key("log")?.ok_or_else(|| fields.missing_field_error())?;
    let listed = fields.required_field("messages")?;
    let after = fields.take("after");
    fields.end()?;
    let messages = list(&listed, message)?;
    if messages.is_empty() {
        return Err(listed.expected("at least one message"));
    }
    Ok(match after {
        Some(last) => Operation::log_append_after(log, last.number()?, messages),
        None => Operation::log_append(log, messages),
    })
}

fn message(input: &JsonValue<'_>) -> Result<NewMessage> {
    if let Some(value) = input.value.as_str() {
        return Ok(NewMessage::new(value.to_owned()));
    }
    if !input.value.is_object() {
        return Err(input.expected("a string or an object"));
    }
    from_object(input.value).map_err(|why| input.expected(&format!("a message ({why})")))
}

fn add(input: &JsonValue<'_>) -> Result<Operation> {
    let mut fields = input.fields()?;
    let key = fields.take_key("key")?.ok_or_else(|| fields.missing_field_error())?;
    let amount = fields.required_field("amount")?;
    fields.end()?;
    Ok(Operation::Add { key, amount: amount.number()? })
}

fn scan(input: &JsonValue<'_>) -> Result<Scan> {
    let mut fields = input.fields()?;
    let mut scan = Scan::new(range(&mut fields)?);
    if let Some(limit) = fields.take("limit") {
        scan.limit = limit.number()?;
    }
    if let Some(order) = fields.take("order") {
        scan.order = match order.text()? {
            "ascending" => Order::Ascending,
            "descending" => Order::Descending,
            _ => return Err(order.expected("\"ascending\" or \"descending\"")),
        };
    }
    if let Some(keys_only) = fields.take("keys_only") {
        scan.keys_only = keys_only.boolean()?;
    }
    let mut revision = |name| fields.take(name).map_or(Ok(0), |bound| bound.number());
    scan.filter = Filter {
        create_revision_min: revision("create_revision_min")?,
        create_revision_max: revision("create_revision_max")?,
        mod_revision_min: revision("mod_revision_min")?,
        mod_revision_max: revision("mod_revision_max")?,
    };
    fields.end()?;
    Ok(scan)
}

/// Parses a key or a key range. The JSON fields are named after the flags of `holdfast range` and
/// `holdfast del`.
fn range(fields: &mut Fields<'_>) -> Result<KeyRange> {
    if let Some(key) = fields.take_key("key")? {
        return Ok(KeyRange::key(key));
    }
    if let Some(prefix) = fields.take_key("prefix")? {
        return Ok(KeyRange::prefix(prefix));
    }
    let (from, to) = (fields.take_key("from")?, fields.take_key("to")?);
    if from.is_some() || to.is_some() {
        return Ok(KeyRange { start: from.unwrap_or_default(), end: to });
    }
    match fields.take("all") {
        Some(all) if all.boolean()? => Ok(KeyRange::all()),
        _ => Err(fields.missing_field_error()),
    }
}

fn condition(input: &JsonValue<'_>) -> Result<Condition> {
    let mut fields = input.fields()?;
    let condition = if let Some(lock) = fields.take_key("lock")? {
        Condition::Holds { lock, token: fields.required_field("token")?.number()? }
    } else {
        let range = range(&mut fields)?;
        compare(&mut fields, range)?
    };
    fields.end()?;
    Ok(condition)
}

fn compare(fields: &mut Fields<'_>, range: KeyRange) -> Result<Condition> {
    for property in Property::ALL {
        if let Some(input) = fields.take(property.name()) {
            let (relation, number) = relation(&input)?;
            return Ok(Condition::every(range, property, relation, number.number()?));
        }
    }
    let is_one_key = range == KeyRange::key(range.start.clone());
    if let Some(input) = fields.take("counter") {
        if !is_one_key {
            return Err(input.expected("no `counter` on a range; select one key with `key`"));
        }
        let (relation, number) = relation(&input)?;
        return Ok(Condition::counter(range.start, relation, number.number()?));
    }
    let (input, encoding) =
        fields.take_bytes("value").ok_or_else(|| fields.missing_field_error())?;
    let (relation, value) = relation(&input)?;
    let value = value.bytes(encoding)?;
    Ok(if is_one_key {
        Condition::Value { key: range.start, relation, value }
    } else {
        Condition::every_value(range, relation, value)
    })
}

/// Parses a comparison and its operand: `7` means equal to 7, and `{"<": 7}` means less than 7.
fn relation<'a>(input: &JsonValue<'a>) -> Result<(Relation, JsonValue<'a>)> {
    if !input.value.is_object() {
        return Ok((Relation::Equal, input.clone()));
    }
    let mut fields = input.fields()?;
    for relation in Relation::ALL {
        if let Some(with) = fields.take(relation.sign()) {
            fields.end()?;
            return Ok((relation, with));
        }
    }
    Err(fields.missing_field_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> std::result::Result<Vec<Operation>, String> {
        transaction("stdin", text).map_err(|failure| failure.message)
    }

    #[test]
    fn operations_parse_with_all_their_fields() {
        let text = r#"[
            {"if": [{"key": "k", "value": {"!=": "v"}}, {"prefix": "p", "mod_revision": {"<": 18}}],
             "then": [{"if": [], "else": [{"require": {"lock": "l", "token": 7}}]}]},
            {"put": {"key_hex": "00ff", "value": "ü"}},
            {"put": {"key": "t", "value": "", "ttl_ms": 60000}},
            {"put": {"key": "s", "value": "", "session": 7}},
            {"add": {"key": "n", "amount": -3}},
            {"del": {"all": true}},
            {"get": {"from": "a", "to": "c", "limit": 2, "order": "descending", "keys_only": true, "mod_revision_min": 5}}
        ]"#;
        let unequal =
            Condition::Value { key: "k".into(), relation: Relation::NotEqual, value: "v".into() };
        let unchanged =
            Condition::every(KeyRange::prefix("p"), Property::ModRevision, Relation::Less, 18);
        let inner = Operation::If {
            conditions: vec![],
            then: vec![],
            otherwise: vec![Operation::Require(Condition::holds("l", 7))],
        };
        let scan = Scan {
            limit: 2,
            order: Order::Descending,
            keys_only: true,
            filter: Filter { mod_revision_min: 5, ..Filter::default() },
            ..Scan::new(KeyRange::between("a", "c"))
        };
        let expected = vec![
            Operation::If {
                conditions: vec![unequal, unchanged],
                then: vec![inner],
                otherwise: vec![],
            },
            Operation::put(&b"\0\xff"[..], "ü"),
            Operation::put_for(Lifetime::Millis(60_000), "t", ""),
            Operation::put_for(Lifetime::Session(7), "s", ""),
            Operation::add("n", -3),
            Operation::Delete(KeyRange::all()),
            Operation::Read(scan),
        ];
        assert_eq!(read(text), Ok(expected));
        assert_eq!(read(r#"{"del": {"key": "k"}}"#), Ok(vec![Operation::delete("k")]));
        let all_done = Condition::every_value(KeyRange::prefix("p"), Relation::Equal, "done");
        let text = r#"{"require": {"prefix": "p", "value": "done"}}"#;
        assert_eq!(read(text), Ok(vec![Operation::Require(all_done)]));
    }

    #[test]
    fn parse_errors_give_the_path_and_the_expected_input() {
        for (text, found, expectation) in [
            ("[{]", "line 1 column 3", "key must be a string"),
            ("[{\"put\": 1, \"put\": 2}]", "line 1 column 17", "duplicate field `put`"),
            ("[7]", ".[0]: found `7`", "an object"),
            (
                "[{}]",
                ".[0]: found `{}`",
                "`if`, `require`, `put`, `get`, `del`, `add`, `put_numbered`, `put_sequential`, `advance` or `log_append`",
            ),
            ("[{\"set\": 1}]", ".[0]: found `{\"set\":1}`", "`put`"),
            (r#"{"put": {"key": "k"}}"#, r#".put: found `{"key":"k"}`"#, "`value`"),
            (
                r#"{"put": {"key": "", "value": ""}}"#,
                r#".put.key: found `""`"#,
                "at least one byte",
            ),
            (r#"{"put": {"key": "k", "value": 7}}"#, ".put.value: found `7`", "a string"),
            (
                r#"{"put": {"key": "k", "value_hex": "f"}}"#,
                ".put.value_hex: found `\"f\"`",
                "hex digits",
            ),
            (
                r#"{"put": {"key": "k", "value": "v", "ttl": 7}}"#,
                ".put.ttl: found `7`",
                "no field other than",
            ),
            (r#"{"del": {}}"#, ".del: found `{}`", "`key`, `prefix`, `from`, `to` or `all`"),
            (r#"{"del": {"prefix": ""}}"#, r#".del.prefix: found `""`"#, "at least one byte"),
            (r#"{"add": {"key": "n", "amount": 0.5}}"#, ".add.amount: found `0.5`", "an integer"),
            (r#"{"get": {"key": "k", "limit": -1}}"#, ".get.limit: found `-1`", "an integer"),
            (r#"{"get": {"key": "k", "order": "up"}}"#, ".get.order: found `\"up\"`", "ascending"),
            (r#"{"if": {"key": "k"}}"#, r#".if: found `{"key":"k"}`"#, "a list"),
            (
                r#"{"if": [{"key": "k", "version": {"<=": 1}}]}"#,
                ".if[0].version: found",
                "`<` or `>`",
            ),
            (r#"{"if": [{"prefix": "k"}]}"#, ".if[0]: found", "`mod_revision`"),
            (
                r#"{"if": [{"key": "k", "value": "v", "version": 1}]}"#,
                ".if[0].value: found",
                "no field other than",
            ),
            (r#"{"require": {"lock": "l"}}"#, r#".require: found `{"lock":"l"}`"#, "`token`"),
        ] {
            let message = read(text).expect_err(text);
            let (input, rest) = message.split_at(message.find("expected").unwrap_or(message.len()));
            let all = input.starts_with("stdin: ")
                && message.contains(found)
                && message.contains(expectation);
            assert!(all, "{text}: {message} ({rest})");
        }
    }
}
