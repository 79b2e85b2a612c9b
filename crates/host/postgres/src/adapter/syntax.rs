//! The little of SQL's syntax that the adapter needs ("Lexical Structure" in PostgreSQL's manual).
//!
//! The server parses every statement as it was given before it is rewritten, so none of this validates.

/// A token outside of all parentheses. A pair of parentheses with its content is one token.
#[derive(Clone, Copy)]
struct Token<'a> {
    start: usize,
    text: &'a str,
}

impl Token<'_> {
    fn is(&self, word: &str) -> bool {
        self.text.eq_ignore_ascii_case(word)
    }
}

/// Returns the first word of a statement, after comments and opening parentheses.
pub(super) fn first_word(sql: &str) -> &str {
    let first = lex(sql).map(|token| token.text).find(|text| *text != "(").unwrap_or_default();
    if first.starts_with(|c: char| c.is_ascii_alphabetic()) { first } else { "" }
}

/// Returns a `WITH` clause in which the query `name` has the rows of a statement.
///
/// A `WITH` that changes data is allowed only at the top level, so the statement's own clause is extended.
pub(super) fn as_with_clause(sql: &str, name: &str) -> String {
    let mut tokens = outermost(sql);
    while tokens.pop_if(|token| token.is(";")).is_some() {}
    let end = tokens.last().map_or(0, |token| token.start + token.text.len());
    match main_statement(&tokens) {
        Some(start) => format!("{}, {name} AS ({})", &sql[..start], &sql[start..end]),
        None => format!("WITH {name} AS ({})", &sql[..end]),
    }
}

/// Returns the position after a leading `WITH` clause. Its queries may be named like the keywords that begin
/// a statement, so this follows the grammar: `name AS (…) [SEARCH … SET column] [CYCLE … USING column]`.
fn main_statement(tokens: &[Token<'_>]) -> Option<usize> {
    let mut tokens = tokens.iter();
    tokens.next().filter(|token| token.is("WITH"))?;
    loop {
        tokens.find(|token| token.is("AS"))?;
        tokens.find(|token| token.text.starts_with('('))?;
        let mut next = tokens.next()?;
        for (first, last) in [("SEARCH", "SET"), ("CYCLE", "USING")] {
            if next.is(first) {
                tokens.find(|token| token.is(last))?;
                next = tokens.nth(1)?;
            }
        }
        if !next.is(",") {
            return Some(next.start);
        }
    }
}

fn outermost(sql: &str) -> Vec<Token<'_>> {
    let mut tokens: Vec<Token<'_>> = Vec::new();
    let mut depth = 0_usize;
    for token in lex(sql) {
        match tokens.last_mut() {
            Some(group) if depth > 0 => group.text = &sql[group.start..token.start + token.text.len()],
            _ => tokens.push(token),
        }
        match token.text {
            "(" => depth += 1,
            ")" => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    tokens
}

/// Splits a statement into words, quoted texts and single characters, without white space and comments.
fn lex(sql: &str) -> impl Iterator<Item = Token<'_>> {
    let mut position = 0;
    std::iter::from_fn(move || {
        loop {
            let start = position;
            let rest = &sql[start..];
            let first = rest.chars().next()?;
            let is_comment = rest.starts_with("--") || rest.starts_with("/*");
            position += token_len(rest, first).unwrap_or(rest.len());
            if !is_comment && !first.is_ascii_whitespace() && first != '\x0b' {
                return Some(Token { start, text: &sql[start..position] });
            }
        }
    })
}

/// Returns the length of the token or comment at the start of `text`, or `None` if it takes all of it.
fn token_len(text: &str, first: char) -> Option<usize> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_' || !c.is_ascii();
    match text.as_bytes() {
        [b'-', b'-', ..] => text.find(['\n', '\r']),
        [b'/', b'*', ..] => comment_len(text.as_bytes()),
        [b'e' | b'E', b'\'', ..] => quoted_len(&text.as_bytes()[1..], true).map(|len| len + 1),
        [b'\'' | b'"', ..] => quoted_len(text.as_bytes(), false),
        [b'$', ..] => {
            let tag_end = 1 + text[1..].find(|c| !is_letter(c))?;
            if !text[tag_end..].starts_with('$') {
                return Some(tag_end);
            }
            let (tag, rest) = text.split_at(tag_end + 1);
            rest.find(tag).map(|len| len + 2 * tag.len())
        }
        _ if is_letter(first) => text.find(|c| !is_letter(c) && c != '$'),
        _ => Some(1),
    }
}

/// Returns the length of a block comment. They can be nested.
fn comment_len(text: &[u8]) -> Option<usize> {
    let mut depth = 0;
    let mut position = 0;
    loop {
        match text.get(position..position + 2)? {
            b"/*" => depth += 1,
            b"*/" if depth == 1 => return Some(position + 2),
            b"*/" => depth -= 1,
            _ => {
                position += 1;
                continue;
            }
        }
        position += 2;
    }
}

/// Returns the length of a text between quotes, in which a quote is doubled.
fn quoted_len(text: &[u8], has_escapes: bool) -> Option<usize> {
    let quote = text[0];
    let mut position = 1;
    loop {
        match *text.get(position)? {
            b'\\' if has_escapes => position += 2,
            byte if byte != quote => position += 1,
            _ if text.get(position + 1) == Some(&quote) => position += 2,
            _ => return Some(position + 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_parentheses_do_not_hide_the_first_word() {
        for (sql, word) in [
            ("-- name: Debit\rupdate t", "update"),
            ("/* select /* nested */ select */COMMIT", "COMMIT"),
            ("((select 1)) union (select 2)", "select"),
            ("/* select", ""),
            ("'select'", ""),
            ("", ""),
        ] {
            assert_eq!(first_word(sql), word, "{sql}");
        }
    }

    #[test]
    fn a_statement_loses_only_its_trailing_semicolons_and_comments() {
        for statement in [
            "table t",
            "select ';--', \"é;--\" -- why\n from t",
            r"select E'\';--''\\', '\'",
            "select $1, a$b$, $$;--$$, $é$ $$ ;/* $é$",
        ] {
            let wrapped = as_with_clause(&format!("{statement} ; /* a */; -- b"), "r");
            assert_eq!(wrapped, format!("WITH r AS ({statement})"));
        }
    }

    #[test]
    fn a_with_clause_stays_at_the_top_level() {
        for (clause, main) in [
            ("with a as (update t set x = ')' returning x) ", "insert into u table a returning id"),
            ("WITH update (x) AS NOT MATERIALIZED (select (1)), b as (table c) -- (\n", "(table b) limit 1"),
            (
                "with recursive a as (table b) search depth first by x, y set o \
                 cycle x, y set c to 1 default 0 using p, values as (table a) ",
                "values (1), (2)",
            ),
        ] {
            assert_eq!(as_with_clause(&format!("{clause}{main};"), "r"), format!("{clause}, r AS ({main})"));
        }
    }
}
