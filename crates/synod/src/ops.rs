//! Syntax for operations at a participant, such as `add a -100 min 0; get b`, and its translation to the
//! API's JSON.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use synod_api::to_json;
use synod_api::transactions::{Operation, Statement};

/// Forms of an operation, for error messages.
pub const FORMS: &str = "get KEY, put KEY VALUE, delete KEY, expect KEY VALUE|none, add KEY N [min N], \
                         scan PREFIX [after KEY] [limit N], unchanged KEY|prefix PREFIX since VERSION, \
                         or at a database: sql \"STATEMENT\" [PARAMETER ...] [rows N]";

/// A word of the text. A quoted word is never a keyword.
#[derive(Debug, PartialEq, Eq)]
struct Word {
    text: String,
    quoted: bool,
}

impl Word {
    fn is(&self, keyword: &str) -> bool {
        !self.quoted && self.text == keyword
    }
}

/// Parses operations, separated by `;` or line breaks, into the API's JSON. The error is one line that names
/// the operation and its correct form.
pub fn parse(text: &str) -> Result<Vec<Value>, String> {
    let ops: Vec<Value> = sentences(text)?.iter().map(|words| operation(words)).collect::<Result<_, _>>()?;
    match ops.len() {
        0 => Err(format!("there are no operations. Use {FORMS}")),
        _ => Ok(ops),
    }
}

/// Formats an operation of the API in the syntax that [`parse`] reads.
pub fn shown(op: &Value) -> String {
    if let Ok(Statement { sql, parameters, rows }) = Statement::deserialize(op) {
        let words = parameters.iter().map(value).chain(rows.map(|rows| format!("rows {rows}")));
        return words.fold(format!("sql {}", value(&sql)), |text, word| text + " " + &word);
    }
    match Operation::deserialize(op) {
        Ok(Operation::Get { key }) => format!("get {}", value(&key)),
        Ok(Operation::Delete { key }) => format!("delete {}", value(&key)),
        Ok(Operation::Put { key, value: new, .. }) => format!("put {} {}", value(&key), value(&new)),
        Ok(Operation::Expect { key, value: old }) => format!("expect {} {}", value(&key), value(&old)),
        Ok(Operation::Add { key, by, at_least }) => {
            let min = at_least.map(|min| format!(" min {min}")).unwrap_or_default();
            format!("add {} {}{min}", value(&key), value(&by))
        }
        _ => op.to_string(),
    }
}

/// Formats a value of the API, with quotes only if they are needed.
pub fn value(value: &impl Serialize) -> String {
    match &to_json(value) {
        Value::Null => "none".into(),
        Value::String(text)
            if !text.is_empty()
                && text != "none"
                && text.chars().all(|c| !c.is_whitespace() && !c.is_control() && !"\"';\\".contains(c)) =>
        {
            text.clone()
        }
        other => other.to_string(),
    }
}

fn operation(words: &[Word]) -> Result<Value, String> {
    let source = || words.iter().map(|word| word.text.as_str()).collect::<Vec<_>>().join(" ");
    let [verb, rest @ ..] = words else { return Err(format!("an operation is empty. Use {FORMS}")) };
    let form = |form: &str| Err(format!("`{}` is not a valid operation. Use {form}", source()));
    let operation = match (verb.text.as_str(), rest) {
        ("get", [key]) => Operation::Get { key: key.text.clone() },
        ("get", _) => return form("get KEY"),
        ("put", [key, value]) => {
            Operation::Put { key: key.text.clone(), value: value.text.as_str().into(), ttl_ms: None }
        }
        ("put", _) => return form("put KEY VALUE, with quotes around a value of several words"),
        ("delete", [key]) => Operation::Delete { key: key.text.clone() },
        ("delete", _) => return form("delete KEY"),
        ("expect", [key, value]) => Operation::Expect {
            key: key.text.clone(),
            value: (!value.is("none")).then(|| value.text.as_str().into()),
        },
        ("expect", _) => return form("expect KEY VALUE, or expect KEY none if the key must not exist"),
        ("add", [key, by]) => return add(key, by, None, &source()),
        ("add", [key, by, min, least]) if min.is("min") => {
            return add(key, by, Some(unsigned(least, &source())?), &source());
        }
        ("add", _) => return form("add KEY N [min N], for example add a -100 min 0"),
        ("scan", [prefix, options @ ..]) => {
            let mut after = None;
            let mut limit = None;
            for option in options.chunks(2) {
                match option {
                    [name, key] if name.is("after") => after = Some(key.text.clone()),
                    [name, count] if name.is("limit") => limit = Some(unsigned(count, &source())?),
                    _ => return form("scan PREFIX [after KEY] [limit N]"),
                }
            }
            Operation::Scan { prefix: prefix.text.clone(), after, limit }
        }
        ("unchanged", [key, since, version]) if since.is("since") => Operation::Unchanged {
            key: Some(key.text.clone()),
            prefix: None,
            after: None,
            last: None,
            since: version.text.clone(),
        },
        ("unchanged", [word, prefix, since, version]) if word.is("prefix") && since.is("since") => {
            Operation::Unchanged {
                key: None,
                prefix: Some(prefix.text.clone()),
                after: None,
                last: None,
                since: version.text.clone(),
            }
        }
        ("sql", [statement, rest @ ..]) => return sql(statement, rest, &source()),
        ("sql", _) => return form("sql \"STATEMENT\" [PARAMETER ...] [rows N]"),
        _ => return form(FORMS),
    };
    Ok(operation.into())
}

fn sql(statement: &Word, rest: &[Word], source: &str) -> Result<Value, String> {
    let (parameters, rows) = match rest {
        [parameters @ .., rows, count] if rows.is("rows") => (parameters, Some(whole(count, source)?)),
        parameters => (parameters, None),
    };
    if rows.is_some_and(|rows| rows < 0) {
        return Err(format!("`{source}`: a statement cannot change fewer than 0 rows"));
    }
    let parameters = parameters.iter().map(|word| word.text.as_str().into()).collect();
    Ok(Statement { sql: statement.text.clone(), parameters, rows: rows.map(i64::unsigned_abs) }.into())
}

/// Parses an `add`. An amount with `{{PARAMETER}}` is kept as text, since a saga file replaces it. The
/// cluster refuses it elsewhere.
fn add(key: &Word, by: &Word, at_least: Option<u64>, source: &str) -> Result<Value, String> {
    let mut op = Value::from(Operation::Add { key: key.text.clone(), by: 0, at_least });
    op["add"]["by"] =
        if by.text.contains("{{") { by.text.as_str().into() } else { whole(by, source)?.into() };
    Ok(op)
}

fn unsigned(word: &Word, source: &str) -> Result<u64, String> {
    word.text.parse().map_err(|_| format!("`{source}`: {:?} is not a whole number from 0 on", word.text))
}

fn whole(word: &Word, source: &str) -> Result<i64, String> {
    let wrong =
        |_| format!("`{source}`: {:?} is not a whole number from {} to {}", word.text, i64::MIN, i64::MAX);
    word.text.parse().map_err(wrong)
}

/// Splits a text into operations, and operations into words. Single or double quotes hold a word together. A
/// backslash escapes the next character, except within single quotes.
fn sentences(text: &str) -> Result<Vec<Vec<Word>>, String> {
    let mut all: Vec<Vec<Word>> = Vec::new();
    let mut words: Vec<Word> = Vec::new();
    let mut word: Option<Word> = None;
    let mut quote: Option<char> = None;
    let mut characters = text.chars();
    let unended = |what: &str| format!("{what} does not end in `{text}`");
    while let Some(character) = characters.next() {
        let open = |word: &mut Option<Word>, quoted: bool| {
            let word = word.get_or_insert(Word { text: String::new(), quoted: false });
            word.quoted |= quoted;
        };
        match (character, quote) {
            (end, Some(begun)) if end == begun => quote = None,
            ('\\', None | Some('"')) => {
                open(&mut word, true);
                let next = characters.next().ok_or_else(|| unended("a backslash"))?;
                word.as_mut().expect("it is open").text.push(next);
            }
            ('"' | '\'', None) => {
                open(&mut word, true);
                quote = Some(character);
            }
            (';' | '\n', None) => {
                words.extend(word.take());
                all.extend(Some(std::mem::take(&mut words)).filter(|words| !words.is_empty()));
            }
            (space, None) if space.is_whitespace() => words.extend(word.take()),
            _ => {
                open(&mut word, false);
                word.as_mut().expect("it is open").text.push(character);
            }
        }
    }
    if let Some(begun) = quote {
        return Err(unended(&format!("a quotation that begins with {begun}")));
    }
    words.extend(word);
    all.extend(Some(words).filter(|words| !words.is_empty()));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn one(text: &str) -> Value {
        let mut ops = parse(text).unwrap_or_else(|error| panic!("{text}: {error}"));
        assert_eq!(ops.len(), 1, "{text}");
        ops.remove(0)
    }

    #[test]
    fn each_form_is_the_apis_json() {
        assert_eq!(one("get a"), json!({"get": {"key": "a"}}));
        assert_eq!(one("put a 'two words'"), json!({"put": {"key": "a", "value": "two words"}}));
        assert_eq!(one("delete a"), json!({"delete": {"key": "a"}}));
        assert_eq!(one("expect a 7"), json!({"expect": {"key": "a", "value": "7"}}));
        assert_eq!(one("expect a none"), json!({"expect": {"key": "a", "value": null}}));
        assert_eq!(one("add a -100"), json!({"add": {"key": "a", "by": -100}}));
        assert_eq!(one("add a -100 min 0"), json!({"add": {"key": "a", "by": -100, "at-least": 0}}));
        assert_eq!(
            one("sql \"update t set v = v - $1 where k = $2\" 100 a rows 1"),
            json!({"sql": "update t set v = v - $1 where k = $2", "parameters": ["100", "a"], "rows": 1})
        );
        assert_eq!(one("sql 'select 1'"), json!({"sql": "select 1", "parameters": []}));
    }

    #[test]
    fn quoted_words_are_not_keywords() {
        assert_eq!(one("expect a \"none\""), json!({"expect": {"key": "a", "value": "none"}}));
        assert_eq!(one("put \"\" ''"), json!({"put": {"key": "", "value": ""}}));
        assert_eq!(
            one("sql s \"rows\" 1"),
            json!({"sql": "s", "parameters": ["rows", "1"]}),
            "no count of rows but two parameters"
        );
        assert_eq!(one(r#"put a "say \"hi\"; bye""#)["put"]["value"], "say \"hi\"; bye");
        assert_eq!(one(r"put a 'C:\x'")["put"]["value"], r"C:\x");
    }

    #[test]
    fn several_operations_are_told_apart() {
        assert_eq!(parse("get a; add b 1;\n get c ;").expect("three").len(), 3);
    }

    #[test]
    fn errors_contain_the_expected_form() {
        for (text, word) in [
            ("", "no operations"),
            (" ; ", "no operations"),
            ("steal a", "get KEY"),
            ("get", "get KEY"),
            ("get a b", "get KEY"),
            ("put a two words", "quotes"),
            ("add a ten", "whole number"),
            ("add a 1 max 3", "add KEY N [min N]"),
            ("add a 1 \"min\" 3", "add KEY N [min N]"),
            ("add a 9223372036854775808", "whole number"),
            ("expect a", "expect KEY none"),
            ("sql", "STATEMENT"),
            ("sql s rows -1", "fewer than 0"),
            ("put a \"open", "does not end"),
            ("put a b\\", "backslash"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(word), "{text}: {error}");
            assert!(!error.contains('\n') || text.contains('\n'), "{error}");
        }
    }

    #[test]
    fn shown_operations_can_be_parsed_again() {
        let statement = "sql 'select $1' \"it's\" rows 1";
        let source = [
            "get a",
            "put a 'x y'",
            "delete a",
            "expect a none",
            "expect a \"none\"",
            "add a -3 min 0",
            statement,
        ];
        for text in source {
            let op = one(text);
            assert_eq!(one(&shown(&op)), op, "{text}");
        }
    }
}
