//! Parser for EDN, the data notation of Clojure, as far as histories need it.

use serde_json::{Map, Value};

use crate::history::exact;

/// Maximum nesting depth.
const DEPTH_MAX: usize = 64;

/// An EDN value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Edn {
    Nil,
    Bool(bool),
    Integer(i64),
    /// Any other number, as JSON.
    Number(Value),
    Text(String),
    Keyword(String),
    Symbol(String),
    /// A vector or a list.
    Sequence(Vec<Edn>),
    Set(Vec<Edn>),
    Map(Vec<(Edn, Edn)>),
}

impl Edn {
    /// Looks up a keyword in a map. `None` if it is missing or nil.
    pub(crate) fn field(&self, name: &str) -> Option<&Edn> {
        let Edn::Map(fields) = self else { return None };
        let is_name = |key: &Edn| matches!(key, Edn::Keyword(word) if word == name);
        fields
            .iter()
            .find(|(key, _)| is_name(key))
            .map(|(_, value)| value)
            .filter(|value| **value != Edn::Nil)
    }

    /// Removes a keyword from a map. `None` if it is missing or nil.
    pub(crate) fn take(&mut self, name: &str) -> Option<Edn> {
        let Edn::Map(fields) = self else { return None };
        let at = fields.iter().position(|(key, _)| matches!(key, Edn::Keyword(word) if word == name))?;
        Some(fields.remove(at).1).filter(|value| *value != Edn::Nil)
    }

    /// Converts to JSON. Keywords and symbols become strings, sets become sorted arrays, and map keys become
    /// strings.
    pub(crate) fn json(&self) -> Value {
        match self {
            Edn::Nil => Value::Null,
            Edn::Bool(value) => Value::Bool(*value),
            Edn::Integer(value) => Value::from(*value),
            Edn::Number(value) => value.clone(),
            Edn::Text(text) | Edn::Keyword(text) | Edn::Symbol(text) => Value::String(text.clone()),
            Edn::Sequence(items) => Value::Array(items.iter().map(Edn::json).collect()),
            Edn::Set(items) => {
                let mut items: Vec<Value> = items.iter().map(Edn::json).collect();
                items.sort_by_cached_key(Value::to_string);
                Value::Array(items)
            }
            Edn::Map(fields) => {
                let mut all = Map::new();
                for (key, value) in fields {
                    all.insert(key.name(), value.json());
                }
                Value::Object(all)
            }
        }
    }

    /// Converts to the name of a key, a process or an account.
    pub(crate) fn name(&self) -> String {
        match self {
            Edn::Text(text) | Edn::Keyword(text) | Edn::Symbol(text) => text.clone(),
            Edn::Integer(number) => number.to_string(),
            other => {
                let mut value = other.json();
                exact::normalise(&mut value);
                value.to_string()
            }
        }
    }
}

/// Converts JSON to EDN; field names become keywords.
impl From<Value> for Edn {
    fn from(value: Value) -> Edn {
        match value {
            Value::Null => Edn::Nil,
            Value::Bool(value) => Edn::Bool(value),
            Value::Number(number) => number.as_i64().map_or_else(|| Edn::Number(number.into()), Edn::Integer),
            Value::String(text) => Edn::Text(text),
            Value::Array(items) => Edn::Sequence(items.into_iter().map(Edn::from).collect()),
            kept if exact::is_kept(&kept) => Edn::Number(kept),
            Value::Object(fields) => {
                let field = |(name, value): (String, Value)| (Edn::Keyword(name), Edn::from(value));
                Edn::Map(fields.into_iter().map(field).collect())
            }
        }
    }
}

/// Parses a text that consists of one form.
pub(crate) fn parse(text: &str) -> Result<Edn, String> {
    match parse_first(text)? {
        (form, "") => Ok(form),
        (_, rest) => Err(format!("expected nothing after the form, found {}", start(rest))),
    }
}

/// Parses one form; returns it and the rest of the text.
pub(crate) fn parse_first(text: &str) -> Result<(Edn, &str), String> {
    let mut parser = Parser { rest: text, depth: 0 };
    let form = parser.form()?;
    parser.skip_blank()?;
    Ok((form, parser.rest))
}

/// Parses one form in EDN, or in JSON if it is a map whose first key is a string.
pub(crate) fn parse_either(text: &str) -> Result<Edn, String> {
    if text.strip_prefix('{').is_some_and(|inside| inside.trim_start().starts_with('"')) {
        let value = serde_json::from_str::<Value>(&exact::json_text(text));
        return value.map(Edn::from).map_err(|error| format!("this is not a JSON object: {error}"));
    }
    parse(text)
}

/// Splits a text into top-level forms, line by line. A top-level vector or list is not a form itself: its
/// items are.
#[derive(Default)]
pub(crate) struct Forms {
    pending: String,
    /// Line in which the pending form starts.
    pub(crate) line: u64,
    depth: usize,
    in_text: bool,
    escaped: bool,
    opened: bool,
    closed: bool,
}

impl Forms {
    /// Processes one line. Adds the forms that it completes to `found`, each with its first line.
    pub(crate) fn line(
        &mut self,
        number: u64,
        text: &str,
        found: &mut Vec<(u64, String)>,
    ) -> Result<(), String> {
        if self.pending.trim().is_empty() {
            self.line = number;
        }
        if self.depth == 0
            && !self.in_text
            && !self.escaped
            && self.pending.is_empty()
            && let Some(form) = whole_map(text)
        {
            found.push((number, form.to_owned()));
            self.line = number + 1;
            return Ok(());
        }
        for character in text.chars().chain(['\n']) {
            if self.in_text || self.escaped {
                self.pending.push(character);
                match character {
                    _ if self.escaped => self.escaped = false,
                    '\\' => self.escaped = true,
                    '"' => self.in_text = false,
                    _ => {}
                }
                continue;
            }
            match character {
                // A comment ends at the end of the line, which is the end of `text`.
                ';' => {
                    self.pending.push('\n');
                    return Ok(());
                }
                '[' | '(' if self.depth == 0 && !self.opened && self.pending.trim().is_empty() => {
                    if self.closed {
                        return Err("expected nothing after the vector of operations".into());
                    }
                    self.opened = true;
                    continue;
                }
                ']' | ')' if self.depth == 0 && self.opened && self.pending.trim().is_empty() => {
                    (self.opened, self.closed) = (false, true);
                    continue;
                }
                '"' => self.in_text = true,
                '\\' => self.escaped = true,
                '[' | '(' | '{' => self.depth += 1,
                ']' | ')' | '}' => {
                    self.depth =
                        self.depth.checked_sub(1).ok_or_else(|| format!("unexpected {character}"))?;
                }
                ',' | ' ' | '\t' | '\n' | '\r' if self.depth == 0 && self.pending.trim().is_empty() => {
                    self.pending.clear();
                    self.line = number + u64::from(character == '\n');
                    continue;
                }
                _ => {}
            }
            self.pending.push(character);
            if self.depth == 0 && matches!(character, ']' | ')' | '}') {
                found.push((self.line, std::mem::take(&mut self.pending)));
                self.line = number;
            }
        }
        Ok(())
    }

    /// Length of the incomplete form in bytes.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.pending.len()
    }

    /// Ends the input; returns an error if a form or the outer vector is incomplete.
    pub(crate) fn end(&self) -> Result<(), String> {
        if !self.pending.trim().is_empty() {
            return Err(
                "the file ends in the middle of this form; if its writer was interrupted, delete it".into()
            );
        }
        if self.opened {
            return Err("the file ends before the vector of operations is closed by ]".into());
        }
        Ok(())
    }
}

/// Returns the map if a line consists of one, as most lines of a history do. `None` if it may be something
/// else.
fn whole_map(line: &str) -> Option<&str> {
    let map = line.trim_matches([' ', '\t', ',']);
    if !map.starts_with('{') {
        return None;
    }
    let mut depth = 0usize;
    let mut in_text = false;
    let mut escaped = false;
    for (at, byte) in map.bytes().enumerate() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_text => escaped = true,
            b'"' => in_text = !in_text,
            _ if in_text => {}
            // Characters such as \( and comments are left to the caller.
            b'\\' | b';' => return None,
            b'{' | b'[' | b'(' => depth += 1,
            b'}' | b']' | b')' => {
                depth = depth.checked_sub(1)?;
                if depth == 0 {
                    return (at + 1 == map.len()).then_some(map);
                }
            }
            _ => {}
        }
    }
    None
}

struct Parser<'a> {
    rest: &'a str,
    depth: usize,
}

fn start(text: &str) -> String {
    format!("{:?}", text.chars().take(24).collect::<String>())
}

impl Parser<'_> {
    /// Skips white space, comments, and forms commented out with `#_`.
    fn skip_blank(&mut self) -> Result<(), String> {
        loop {
            self.rest = self.rest.trim_start_matches(|c: char| c.is_whitespace() || c == ',');
            if let Some(comment) = self.rest.strip_prefix(';') {
                self.rest = comment.split_once('\n').map_or("", |(_, rest)| rest);
            } else if let Some(ignored) = self.rest.strip_prefix("#_") {
                self.rest = ignored;
                self.enter()?;
                self.form()?;
                self.depth -= 1;
            } else {
                return Ok(());
            }
        }
    }

    fn enter(&mut self) -> Result<(), String> {
        self.depth += 1;
        match self.depth > DEPTH_MAX {
            true => Err(format!("forms are nested more than {DEPTH_MAX} deep")),
            false => Ok(()),
        }
    }

    fn form(&mut self) -> Result<Edn, String> {
        self.skip_blank()?;
        let Some(first) = self.rest.chars().next() else {
            return Err("expected a value, found the end".into());
        };
        if "[({#".contains(first) {
            self.enter()?;
        }
        let form = match first {
            '[' => self.items(1, ']').map(Edn::Sequence)?,
            '(' => self.items(1, ')').map(Edn::Sequence)?,
            '{' => {
                let items = self.items(1, '}')?;
                if items.len() % 2 != 0 {
                    return Err("a map needs a value for every key".into());
                }
                let mut items = items.into_iter();
                let mut fields = Vec::new();
                while let (Some(key), Some(value)) = (items.next(), items.next()) {
                    fields.push((key, value));
                }
                Edn::Map(fields)
            }
            '#' if self.rest.starts_with("#{") => self.items(2, '}').map(Edn::Set)?,
            // ##Inf, ##-Inf and ##NaN
            '#' if self.rest.starts_with("##") => Edn::Symbol(self.word().to_owned()),
            '#' if self.rest.starts_with("#\"") => self.pattern()?,
            // A Clojure variable.
            '#' if self.rest.starts_with("#'") => Edn::Symbol(self.word().to_owned()),
            '#' if self.rest.starts_with("#<") => self.unreadable()?,
            '#' => {
                // Tagged form: the tag is ignored.
                self.rest = &self.rest[1..];
                self.word();
                self.form()?
            }
            '"' => return self.text(),
            '\\' => return Ok(self.character()),
            ']' | ')' | '}' => return Err(format!("unexpected {first}")),
            _ => return self.atom(),
        };
        self.depth -= 1;
        Ok(form)
    }

    fn items(&mut self, open: usize, close: char) -> Result<Vec<Edn>, String> {
        self.rest = &self.rest[open..];
        let mut items = Vec::new();
        loop {
            self.skip_blank()?;
            if let Some(rest) = self.rest.strip_prefix(close) {
                self.rest = rest;
                return Ok(items);
            }
            if self.rest.is_empty() {
                return Err(format!("expected {close}, found the end"));
            }
            items.push(self.form()?);
        }
    }

    fn word(&mut self) -> &str {
        let ends = |c: char| c.is_whitespace() || ",()[]{}\";".contains(c);
        let end = self.rest.find(ends).unwrap_or(self.rest.len());
        let (word, rest) = self.rest.split_at(end);
        self.rest = rest;
        word
    }

    fn atom(&mut self) -> Result<Edn, String> {
        let before = self.rest;
        let word = self.word();
        if word.is_empty() {
            return Err(format!("expected a value, found {}", start(before)));
        }
        if let Some(keyword) = word.strip_prefix(':').filter(|keyword| !keyword.is_empty()) {
            return Ok(Edn::Keyword(keyword.to_owned()));
        }
        let digits = word.trim_start_matches(['+', '-']).starts_with(|c: char| c.is_ascii_digit());
        match word {
            "nil" => Ok(Edn::Nil),
            "true" => Ok(Edn::Bool(true)),
            "false" => Ok(Edn::Bool(false)),
            _ if digits => {
                number(word).map(Edn::from).ok_or_else(|| format!("expected a number, found {}", start(word)))
            }
            _ => Ok(Edn::Symbol(word.to_owned())),
        }
    }

    /// Parses a character such as `\a`, `\(` or `\newline`.
    fn character(&mut self) -> Edn {
        let first = self.rest[1..].chars().next().map_or(0, char::len_utf8);
        let (character, rest) = self.rest[1..].split_at(first);
        self.rest = rest;
        Edn::Text(format!("{character}{}", self.word()))
    }

    /// Parses a regular expression. Its backslashes are not string escapes.
    fn pattern(&mut self) -> Result<Edn, String> {
        let inside = &self.rest[2..];
        let mut escaped = false;
        let end = inside.find(|character| {
            let ends = character == '"' && !escaped;
            escaped = character == '\\' && !escaped;
            ends
        });
        let end = end.ok_or("the regular expression has no closing \"")?;
        self.rest = &inside[end + 1..];
        Ok(Edn::Text(inside[..end].to_owned()))
    }

    /// Parses an object that was printed as `#<class description>`.
    fn unreadable(&mut self) -> Result<Edn, String> {
        let end = self.rest.find('>').ok_or("the object that begins with #< has no closing >")?;
        let (object, rest) = self.rest.split_at(end + 1);
        self.rest = rest;
        Ok(Edn::Text(object.to_owned()))
    }

    fn text(&mut self) -> Result<Edn, String> {
        let mut text = String::new();
        let mut characters = self.rest[1..].char_indices();
        while let Some((at, character)) = characters.next() {
            match character {
                '"' => {
                    self.rest = &self.rest[at + 2..];
                    return Ok(Edn::Text(text));
                }
                '\\' => match characters.next() {
                    Some((_, 'n')) => text.push('\n'),
                    Some((_, 't')) => text.push('\t'),
                    Some((_, 'r')) => text.push('\r'),
                    Some((_, plain @ ('"' | '\\'))) => text.push(plain),
                    Some((at, 'u')) => {
                        let length = unescape(&self.rest[at..], &mut text)?;
                        characters.nth(length - 3);
                    }
                    other => {
                        let found =
                            other.map_or("the end".to_owned(), |(_, character)| character.to_string());
                        return Err(format!("expected n, t, r, u, \" or \\ after \\, found {found}"));
                    }
                },
                other => text.push(other),
            }
        }
        Err("the string has no closing \"".into())
    }
}

/// Parses a number in any Clojure notation. One that does not fit into 64 bits keeps its digits.
fn number(word: &str) -> Option<Value> {
    let (is_negative, digits) = match word.strip_prefix('-') {
        Some(digits) => (true, digits),
        None => (false, word.strip_prefix('+').unwrap_or(word)),
    };
    if let Some(digits) = digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
        // `from_str_radix` takes a sign of its own, which no notation has behind the prefix.
        if !digits.starts_with(|c: char| c.is_ascii_hexdigit()) {
            return None;
        }
        let signed = if is_negative { format!("-{digits}") } else { digits.to_owned() };
        return Some(i64::from_str_radix(&signed, 16).ok()?.into());
    }
    let is_whole = |digits: &str| !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    if digits.split_once('/').is_some_and(|(above, below)| is_whole(above) && is_whole(below)) {
        return Some(exact::kept(word));
    }
    exact::number(word.strip_suffix(['N', 'M']).unwrap_or(word))
}

/// Appends the character of the `\u` escape at the start of `rest`, and returns the length of the escape.
///
/// A surrogate pair is one character. A single surrogate stays an escape, so strings stay distinct.
fn unescape(rest: &str, text: &mut String) -> Result<usize, String> {
    let unit = |at: usize| {
        let digits = rest.get(at..at + 6)?.strip_prefix("\\u")?;
        u16::from_str_radix(digits, 16).ok()
    };
    let first = unit(0).ok_or("expected four digits after \\u")?;
    match char::decode_utf16([first].into_iter().chain(unit(6))).next() {
        Some(Ok(character)) => {
            text.push(character);
            Ok(6 * character.len_utf16())
        }
        _ => {
            text.push_str(&rest[..6]);
            Ok(6)
        }
    }
}
