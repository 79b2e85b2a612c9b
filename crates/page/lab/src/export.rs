//! Export of the page with one trace as a single HTML file. It works without a server and a network.
//!
//! The page's modules become `data:` URLs in an import map, so the export uses the same files as the server,
//! without a bundler.

use crate::assets::{self, ASSETS};
use crate::trace::Trace;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// Maximum size of the events in an exported page, in bytes. A browser loads all of them at once.
pub const EXPORT_BYTES_MAX: usize = 64 << 20;

/// Content security policy: the file may not load anything.
const POLICY: &str =
    "default-src 'none'; script-src 'unsafe-inline' data:; style-src 'unsafe-inline'; img-src data:";

/// Reason why a page cannot be exported.
#[derive(Debug)]
pub enum ExportError {
    /// The events of the trace exceed [`EXPORT_BYTES_MAX`]. Has their size in bytes.
    TooLarge(usize),
    /// A file of the page cannot be read. Only possible in a development build.
    Asset(&'static str, std::io::Error),
}

impl std::fmt::Display for ExportError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            ExportError::TooLarge(bytes) => write!(
                f,
                "the run has {bytes} bytes of events, but an exported page can contain at most \
                 {EXPORT_BYTES_MAX}: shorten the run with `for`"
            ),
            ExportError::Asset(name, error) => write!(f, "the page's file {name} cannot be read: {error}"),
        }
    }
}

impl std::error::Error for ExportError {}

/// Returns the page with `trace` embedded, as one HTML file.
///
/// # Errors
/// [`ExportError`].
pub fn export(trace: &Trace) -> Result<String, ExportError> {
    if trace.bytes() > EXPORT_BYTES_MAX {
        return Err(ExportError::TooLarge(trace.bytes()));
    }
    let icon = format!("data:image/svg+xml,{}", percent_encoded(&text("icon.svg")?));
    let head = format!("<meta http-equiv=\"Content-Security-Policy\" content=\"{POLICY}\">\n<meta charset=");
    let script = format!(
        "<script type=\"importmap\">{}</script>\n<script type=\"application/json\" id=\"embedded\">{}</script>\n\
         <script type=\"module\">import 'synod/main.js';</script>",
        import_map()?,
        // The data must not contain anything that looks like a closing tag.
        trace.to_json().replace('<', "\\u003c"),
    );
    // The other stylesheets belong to views that an exported page does not have.
    let is_needed = |line: &&str| !line.contains("rel=\"stylesheet\"") || line.contains("\"style.css\"");
    let page: String = text("index.html")?.split_inclusive('\n').filter(is_needed).collect();
    Ok(page
        .replacen("<meta charset=", &head, 1)
        .replace("\"icon.svg\"", &format!("\"{icon}\""))
        .replacen(
            "<link rel=\"stylesheet\" href=\"style.css\" />",
            &format!("<style>{}</style>", text("style.css")?),
            1,
        )
        .replacen("<script type=\"module\" src=\"page/early.js\"></script>", "", 1)
        .replacen("<script type=\"module\" src=\"main.js\"></script>", &script, 1))
}

/// Builds an import map from names such as `synod/data/trace.js` to `data:` URLs.
fn import_map() -> Result<String, ExportError> {
    let mut imports = serde_json::Map::new();
    for asset in ASSETS.iter().filter(|asset| asset.name.ends_with(".js")) {
        let source = with_whole_names(asset.name, &text(asset.name)?);
        let address = format!("data:text/javascript,{}", percent_encoded(&source));
        imports.insert(format!("synod/{}", asset.name), address.into());
    }
    Ok(serde_json::json!({ "imports": imports }).to_string())
}

/// Replaces relative imports by names of the import map, because a `data:` URL cannot resolve relative ones.
fn with_whole_names(module: &str, source: &str) -> String {
    const FROM: &str = " from '";
    let mut pieces = source.split(FROM);
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        out += FROM;
        out += &match piece.split_once('\'') {
            Some((name, rest)) if name.starts_with('.') => format!("synod/{}'{rest}", resolved(module, name)),
            _ => piece.to_owned(),
        };
    }
    out
}

/// Resolves a relative import such as `../shell/dom.js` in `module`.
fn resolved(module: &str, name: &str) -> String {
    let mut path: Vec<&str> = module.split('/').collect();
    path.pop();
    for part in name.split('/') {
        match part {
            "." => {}
            ".." => drop(path.pop()),
            part => path.push(part),
        }
    }
    path.join("/")
}

fn text(name: &'static str) -> Result<String, ExportError> {
    let asset = assets::find(name).expect("the page has this file");
    let bytes = asset.bytes().map_err(|error| ExportError::Asset(name, error))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn percent_encoded(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'*')
        .remove(b'/')
        .remove(b'(')
        .remove(b')');
    utf8_percent_encode(text, ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exported_page_contains_its_files() {
        let header = serde_json::json!({ "synod-trace": 1, "nodes": [], "until": 1, "hash": "a" });
        let page = export(&Trace::new(header, []).expect("a trace")).expect("a page");
        for file in ["style.css", "main.js", "page/early.js", "icon.svg"] {
            assert!(!page.contains(&format!("=\"{file}\"")), "the page refers to {file}");
        }
    }

    #[test]
    fn imports_are_resolved_from_the_folder_of_their_module() {
        let source =
            "import { h } from '../shell/dom.js';\nimport { Bars } from './bars.js';\nconst from = 'x';\n";
        assert_eq!(
            with_whole_names("drawings/ring.js", source),
            "import { h } from 'synod/shell/dom.js';\nimport { Bars } from 'synod/drawings/bars.js';\nconst from = 'x';\n"
        );
        assert_eq!(resolved("main.js", "./cap/cap.js"), "cap/cap.js");
    }
}
