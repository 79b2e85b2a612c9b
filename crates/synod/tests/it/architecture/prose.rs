//! The language rules of CONTRIBUTING.md that a machine can check, in comments of Rust code and in documents.

use super::{files, root};
use std::path::Path;

/// Terms that comments and documents must not contain, and their replacements. CONTRIBUTING.md has the same
/// table.
const TERMS: &[(&str, &[&str])] = &[
    ("incarnation", &["life"]),
    ("fault", &["blow", "blows", "strike", "strikes", "struck", "hazard", "hazards"]),
    ("transferee", &["heir", "heirs"]),
    ("stale", &["of the past"]),
    ("manually", &["by hand"]),
    ("process instance", &["tenant", "tenants"]),
    ("timeout", &["patience"]),
    ("summary", &["tally", "tallies"]),
    ("recording", &["film", "films"]),
];

const QUESTION_WORDS: &[&str] =
    &["What", "Whether", "Who", "Whom", "Whose", "Where", "When", "Why", "How", "Which"];

const COLUMNS_MAX: usize = 110;

/// Consecutive lines of prose: a paragraph of a document or of a comment.
struct Paragraph {
    /// Number of the first line.
    line: usize,
    /// True if this paragraph begins the documentation of an item or module.
    begins_item_doc: bool,
    /// The text without comment markers.
    text: String,
    /// Numbers of the lines with too many columns.
    too_long: Vec<usize>,
}

/// Splits a file into its prose. Code blocks are omitted.
fn paragraphs(content: &str, is_rust: bool) -> Vec<Paragraph> {
    let mut all: Vec<Paragraph> = Vec::new();
    let (mut in_code, mut in_doc, mut in_paragraph) = (false, false, false);
    for (number, line) in (1..).zip(content.lines()) {
        let comment = line.trim_start().strip_prefix("//");
        if is_rust && comment.is_none() {
            (in_code, in_doc, in_paragraph) = (false, false, false);
            continue;
        }
        let is_doc = comment.is_some_and(|comment| comment.starts_with(['/', '!']));
        let text = comment.unwrap_or(line).trim_start_matches(['/', '!']).trim();
        let begins_item_doc = is_doc && !in_doc;
        in_doc = is_doc;
        if text.starts_with("```") {
            in_code = !in_code;
        }
        if text.is_empty() || text.starts_with("```") || in_code {
            in_paragraph = false;
            continue;
        }
        if !in_paragraph {
            all.push(Paragraph { line: number, begins_item_doc, text: String::new(), too_long: Vec::new() });
            in_paragraph = true;
        }
        let paragraph = all.last_mut().expect("just added");
        paragraph.text.push_str(text);
        paragraph.text.push(' ');
        // Tables and URLs cannot be wrapped.
        if line.chars().count() > COLUMNS_MAX && !text.starts_with('|') && !text.contains("://") {
            paragraph.too_long.push(number);
        }
    }
    all
}

/// Returns the text in lower case, with one space around each word, and without quoted code.
fn words(text: &str) -> String {
    let prose: String = text.split('`').step_by(2).collect::<Vec<_>>().join(" ");
    let prose = prose.to_lowercase().replace(|c: char| !c.is_alphanumeric() && c != '_', " ");
    format!(" {} ", prose.split_whitespace().collect::<Vec<_>>().join(" "))
}

fn problems(paragraph: &Paragraph) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    let first = paragraph.text.split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default();
    if paragraph.begins_item_doc && QUESTION_WORDS.contains(&first) {
        found.push((paragraph.line, format!("begins with `{first}`: begin with a noun or a verb")));
    }
    let words = words(&paragraph.text);
    for (term, others) in TERMS {
        for other in others.iter().filter(|other| words.contains(&format!(" {other} "))) {
            found.push((
                paragraph.line,
                format!("contains `{other}`: write `{term}`, or describe it plainly"),
            ));
        }
    }
    let too_long = |line: &usize| (*line, format!("has more than {COLUMNS_MAX} columns"));
    found.extend(paragraph.too_long.iter().map(too_long));
    found
}

#[test]
fn comments_and_documents_follow_the_language_rules() {
    let root = root();
    let mut found = Vec::new();
    for extension in ["rs", "md"] {
        files(&root, extension, &mut |path: &Path, content| {
            let path = path.strip_prefix(&root).expect("it is in there");
            for paragraph in paragraphs(content, extension == "rs") {
                for (line, problem) in problems(&paragraph) {
                    found.push(format!("{}:{line} {problem}", path.display()));
                }
            }
        });
    }
    assert!(found.is_empty(), "see Language in CONTRIBUTING.md:\n{}", found.join("\n"));
}

/// Keywords before the name of an item or a variable.
const DEFINITIONS: &[&str] =
    &["fn", "struct", "enum", "trait", "type", "const", "static", "mod", "let", "mut"];

/// Returns the names that a line of code defines.
fn defined_names(line: &str) -> Vec<&str> {
    let words = line.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty());
    let words: Vec<&str> = words.collect();
    words.windows(2).filter(|pair| DEFINITIONS.contains(&pair[0])).map(|pair| pair[1]).collect()
}

/// Splits a name into words in lower case, with one space around each.
fn words_of_name(name: &str) -> String {
    let (mut words, mut follows_lowercase) = (String::from(" "), false);
    for c in name.chars() {
        if c == '_' || c.is_uppercase() && follows_lowercase {
            words.push(' ');
        }
        follows_lowercase = c.is_lowercase();
        words.extend(c.to_lowercase().filter(|c| *c != '_'));
    }
    words + " "
}

/// Returns the replacement of a term that a name must not contain.
fn better_term(name: &str) -> Option<&'static str> {
    let words = words_of_name(name);
    let is_in_name = |other: &&str| words.contains(&format!(" {other} "));
    TERMS.iter().find(|(_, others)| others.iter().any(is_in_name)).map(|(term, _)| *term)
}

#[test]
fn names_in_code_use_the_same_terms() {
    let root = root();
    let mut found = Vec::new();
    files(&root, "rs", &mut |path: &Path, content| {
        let path = path.strip_prefix(&root).expect("it is in there");
        if !path.components().any(|part| part.as_os_str() == "src") {
            return;
        }
        let code = (1..).zip(content.lines()).filter(|(_, line)| !line.trim_start().starts_with("//"));
        for (number, line) in code {
            for name in defined_names(line) {
                if let Some(term) = better_term(name) {
                    found.push(format!("{}:{number} `{name}`: write `{term}`", path.display()));
                }
            }
        }
    });
    assert!(found.is_empty(), "see Language in CONTRIBUTING.md:\n{}", found.join("\n"));
}

#[test]
fn a_term_is_found_in_each_kind_of_name() {
    for line in ["fn begin_life() {", "pub struct LastLife;", "const LIFE_MAX: u64 = 1;", "let mut life = 1;"]
    {
        let terms: Vec<_> = defined_names(line).into_iter().filter_map(better_term).collect();
        assert_eq!(terms, ["incarnation"], "{line}");
    }
    for line in ["let lifetime = alive;", "call(life);", "struct Lifelike;"] {
        let terms: Vec<_> = defined_names(line).into_iter().filter_map(better_term).collect();
        assert!(terms.is_empty(), "{line}: {terms:?}");
    }
}

#[test]
fn contributing_lists_the_same_terms() {
    let contributing = std::fs::read_to_string(root().join("CONTRIBUTING.md")).expect("CONTRIBUTING.md");
    for (term, others) in TERMS {
        let row = format!("| {term} | `{}` |", others.join("`, `"));
        assert!(contributing.contains(&row), "CONTRIBUTING.md lacks this row: {row}");
    }
}

#[test]
fn problems_are_found_in_prose_and_not_in_code() {
    let long = format!("// {}", "word ".repeat(30));
    let cases = [
        ("/// What it does.", 1),
        ("/// Returns what it does.\n/// How it works.", 0),
        ("// Where this comes from.", 0),
        ("/// The member's earlier life.", 1),
        ("/// A member that was started by\n/// hand.", 1),
        ("/// The value of `patience`, which is part of its lifetime.", 0),
        ("let life = \"What the heir did\";", 0),
        ("/// Runs it:\n///\n/// ```text\n/// film --by hand\n/// ```", 0),
        (long.as_str(), 1),
    ];
    for (source, expected) in cases {
        let found: Vec<_> = paragraphs(source, true).iter().flat_map(problems).collect();
        assert_eq!(found.len(), expected, "{source}: {found:?}");
    }
}
