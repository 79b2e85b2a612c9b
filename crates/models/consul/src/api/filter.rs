//! Expressions in `?filter`.
//!
//! ```text
//! expression = term {"or" term}
//! term       = factor {"and" factor}
//! factor     = "not" factor | "(" expression ")" | selector ("==" | "!=") value
//!            | selector "is" ["not"] "empty" | selector ["not"] "contains" value
//!            | value ["not"] "in" selector
//! selector   = name {"." name | "[" string "]"}
//! ```
//!
//! A selector that passes through a list matches if any element does. Selectors and types are checked against
//! a sample, so a wrong filter is an error even if there are no results.

use serde_json::Value;

/// Key of a map in the sample. It stands for all keys.
pub(super) const ANY_KEY: &str = "*";
/// Maximum number of tokens. More are refused. This also bounds the depth of the recursion.
const TOKENS_MAX: usize = 256;

#[derive(Debug, PartialEq)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Match { path: Vec<String>, test: Test, is_negated: bool },
}

#[derive(Debug, PartialEq)]
pub(super) enum Test {
    Equals(Value),
    Contains(String),
    IsEmpty,
}

#[derive(Clone, PartialEq)]
enum Token<'a> {
    Word(&'a str),
    Symbol(&'a str),
    Text(String),
}

impl Filter {
    pub(super) fn parse(text: &str, sample: &Value) -> Result<Filter, String> {
        let mut parser = Parser { rest: &tokens(text)?, sample };
        let filter = parser.expression()?;
        if parser.rest.is_empty() { Ok(filter) } else { Err("expected `and`, `or` or the end".to_owned()) }
    }

    pub(super) fn matches(&self, document: &Value) -> bool {
        match self {
            Filter::Any(parts) => parts.iter().any(|part| part.matches(document)),
            Filter::All(parts) => parts.iter().all(|part| part.matches(document)),
            Filter::Not(part) => !part.matches(document),
            Filter::Match { path, test, is_negated } => {
                any(document, path, &|at| test.holds(at) != *is_negated)
            }
        }
    }
}

impl Test {
    fn holds(&self, value: &Value) -> bool {
        match (self, value) {
            (Test::Equals(wanted), value) => wanted == value,
            (Test::Contains(part), Value::String(text)) => text.contains(part),
            (Test::Contains(item), Value::Array(items)) => items.iter().any(|one| one == item),
            (Test::Contains(key), other) => other.get(key).is_some(),
            (Test::IsEmpty, Value::String(text)) => text.is_empty(),
            (Test::IsEmpty, Value::Array(items)) => items.is_empty(),
            (Test::IsEmpty, other) => other.as_object().is_none_or(|map| map.is_empty()),
        }
    }

    /// Converts the operand to the type of a field. Returns `None` if the test does not apply to that type.
    fn fitted(self, sample: &Value) -> Option<Test> {
        match (self, sample) {
            (test, Value::String(_)) => Some(test),
            (Test::Equals(text), Value::Number(_)) => {
                Some(Test::Equals(text.as_str()?.parse::<u64>().ok()?.into()))
            }
            (Test::Equals(text), Value::Bool(_)) => {
                Some(Test::Equals(text.as_str()?.parse::<bool>().ok()?.into()))
            }
            (Test::Equals(_), _) => None,
            (Test::IsEmpty, Value::Array(_)) => Some(Test::IsEmpty),
            (test, other) => (other[0].is_string() || other.get(ANY_KEY).is_some()).then_some(test),
        }
    }
}

struct Parser<'a> {
    rest: &'a [Token<'a>],
    sample: &'a Value,
}

impl Parser<'_> {
    fn expression(&mut self) -> Result<Filter, String> {
        let mut terms = Vec::new();
        while terms.is_empty() || self.take("or") {
            let mut factors = Vec::new();
            while factors.is_empty() || self.take("and") {
                factors.push(self.factor()?);
            }
            terms.push(Filter::All(factors));
        }
        Ok(Filter::Any(terms))
    }

    fn factor(&mut self) -> Result<Filter, String> {
        if self.take("not") {
            return Ok(Filter::Not(Box::new(self.factor()?)));
        }
        if self.take("(") {
            let inner = self.expression()?;
            return if self.take(")") { Ok(inner) } else { Err("expected `)`".to_owned()) };
        }
        let (path, test, is_negated) = self.comparison()?;
        let mut field = self.sample;
        let name = path.join(".");
        for key in &path {
            let outer = field.get(0).unwrap_or(field);
            field =
                outer.get(key).or(outer.get(ANY_KEY)).ok_or(format!("Selector \"{name}\" is not valid"))?;
        }
        let test = test.fitted(field).ok_or(format!("the operator or value does not fit \"{name}\""))?;
        Ok(Filter::Match { path, test, is_negated })
    }

    fn comparison(&mut self) -> Result<(Vec<String>, Test, bool), String> {
        let left = self.operand()?;
        for (symbol, is_negated) in [("==", false), ("!=", true)] {
            if self.take(symbol) {
                return Ok((left, Test::Equals(self.operand()?.join(".").into()), is_negated));
            }
        }
        match (self.take("is"), self.take("not")) {
            (true, is_negated) if self.take("empty") => Ok((left, Test::IsEmpty, is_negated)),
            (false, is_negated) if self.take("in") => {
                Ok((self.operand()?, Test::Contains(left.join(".")), is_negated))
            }
            (false, is_negated) if self.take("contains") => {
                Ok((left, Test::Contains(self.operand()?.join(".")), is_negated))
            }
            _ => Err("Synod supports the operators ==, !=, in, contains and is empty".to_owned()),
        }
    }

    /// Parses a selector, or a value, which needs no quotes if it looks like one.
    fn operand(&mut self) -> Result<Vec<String>, String> {
        let mut path = Vec::new();
        loop {
            let (part, rest) = match (path.is_empty(), self.rest) {
                (true, [Token::Word(word), rest @ ..])
                | (false, [Token::Symbol("."), Token::Word(word), rest @ ..]) => (*word, rest),
                (true, [Token::Text(text), rest @ ..])
                | (false, [Token::Symbol("["), Token::Text(text), Token::Symbol("]"), rest @ ..]) => {
                    (text.as_str(), rest)
                }
                (true, _) => return Err("expected a selector or a value".to_owned()),
                (false, _) => return Ok(path),
            };
            path.push(part.to_owned());
            self.rest = rest;
        }
    }

    fn take(&mut self, wanted: &str) -> bool {
        let is_next = matches!(self.rest, [Token::Word(next) | Token::Symbol(next), ..] if *next == wanted);
        self.rest = &self.rest[usize::from(is_next)..];
        is_next
    }
}

fn any(value: &Value, path: &[String], holds: &dyn Fn(&Value) -> bool) -> bool {
    match (value, path) {
        (_, []) => holds(value),
        (Value::Array(items), _) => items.iter().any(|item| any(item, path, holds)),
        (_, [key, rest @ ..]) => any(&value[key], rest, holds),
    }
}

fn tokens(text: &str) -> Result<Vec<Token<'_>>, String> {
    let mut tokens = Vec::new();
    let mut rest = text.trim_start();
    let is_word = |c: char| c.is_alphanumeric() || "_-/".contains(c);
    while let Some(first) = rest.chars().next() {
        let (token, length) = match first {
            _ if tokens.len() == TOKENS_MAX => return Err(format!("it has more than {TOKENS_MAX} tokens")),
            '(' | ')' | '[' | ']' | '.' => (Token::Symbol(&rest[..1]), 1),
            '=' | '!' if rest[1..].starts_with('=') => (Token::Symbol(&rest[..2]), 2),
            '`' => {
                let (text, _) = rest[1..].split_once('`').ok_or("a string has no end")?;
                (Token::Text(text.to_owned()), text.len() + 2)
            }
            '"' => {
                let mut strings = serde_json::Deserializer::from_str(rest).into_iter();
                let text = strings.next().and_then(Result::ok).ok_or("a string is invalid")?;
                (Token::Text(text), strings.byte_offset())
            }
            _ if is_word(first) => {
                let length = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
                (Token::Word(&rest[..length]), length)
            }
            _ => return Err(format!("unexpected `{first}`")),
        };
        tokens.push(token);
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}
