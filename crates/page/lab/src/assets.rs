//! Files of the web page. A release embeds them; a development build reads them from disk, so that a reload
//! shows edits.

use std::borrow::Cow;

/// A file of the page.
pub(crate) struct Asset {
    /// Path below `/`.
    pub(crate) name: &'static str,
    /// Content type.
    pub(crate) kind: &'static str,
    #[cfg(not(debug_assertions))]
    bytes: &'static [u8],
}

impl Asset {
    #[cfg(not(debug_assertions))]
    pub(crate) fn bytes(&self) -> std::io::Result<Cow<'static, [u8]>> {
        Ok(Cow::Borrowed(self.bytes))
    }

    #[cfg(debug_assertions)]
    pub(crate) fn bytes(&self) -> std::io::Result<Cow<'static, [u8]>> {
        let web = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        std::fs::read(web.join(self.name)).map(Cow::Owned)
    }
}

macro_rules! assets {
    ($($name:literal $kind:expr;)*) => {
        &[$(Asset {
            name: $name,
            kind: $kind,
            #[cfg(not(debug_assertions))]
            bytes: include_bytes!(concat!("../web/", $name)),
        }),*]
    };
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const JSON: &str = "application/json";
const SVG: &str = "image/svg+xml";
const MARKDOWN: &str = "text/markdown; charset=utf-8";

/// All files that the server delivers.
pub(crate) const ASSETS: &[Asset] = assets! {
    "icon.svg" SVG;
    "index.html" HTML;
    "main.js" SCRIPT;
    "style.css" CSS;
    "compare/compare.js" SCRIPT;
    "compare/measures.js" SCRIPT;
    "data/ask.js" SCRIPT;
    "data/faults.js" SCRIPT;
    "data/flp.js" SCRIPT;
    "data/histories.js" SCRIPT;
    "data/lessons.js" SCRIPT;
    "data/live.js" SCRIPT;
    "data/protocols.js" SCRIPT;
    "data/request.js" SCRIPT;
    "data/requests.js" SCRIPT;
    "data/script.js" SCRIPT;
    "data/trace.js" SCRIPT;
    "data/view.js" SCRIPT;
    "data/words.js" SCRIPT;
    "drawings/bars.js" SCRIPT;
    "drawings/cluster.js" SCRIPT;
    "drawings/logs.js" SCRIPT;
    "drawings/ring.js" SCRIPT;
    "drawings/shapes.js" SCRIPT;
    "drawings/spacetime.js" SCRIPT;
    "essay/bookmark.js" SCRIPT;
    "essay/contents.js" SCRIPT;
    "essay/essay.css" CSS;
    "essay/essay.js" SCRIPT;
    "essay/essay.md" MARKDOWN;
    "essay/glossary.js" SCRIPT;
    "essay/markdown.js" SCRIPT;
    "figures/catalog.js" SCRIPT;
    "figures/clocks.js" SCRIPT;
    "figures/consensus.js" SCRIPT;
    "figures/fencing.js" SCRIPT;
    "figures/figure.js" SCRIPT;
    "figures/figures.css" CSS;
    "figures/flp.js" SCRIPT;
    "figures/histories.js" SCRIPT;
    "figures/marks.js" SCRIPT;
    "figures/moment.js" SCRIPT;
    "figures/network.js" SCRIPT;
    "figures/ordering.js" SCRIPT;
    "figures/outcomes.js" SCRIPT;
    "figures/paxos.css" CSS;
    "figures/paxos.js" SCRIPT;
    "figures/protocols.js" SCRIPT;
    "figures/quorums.js" SCRIPT;
    "figures/raft.js" SCRIPT;
    "figures/replicas.js" SCRIPT;
    "figures/signs.js" SCRIPT;
    "figures/simulation.js" SCRIPT;
    "figures/story.js" SCRIPT;
    "figures/tables.js" SCRIPT;
    "figures/timeline.js" SCRIPT;
    "figures/transfers.js" SCRIPT;
    "matrix/matrix.js" SCRIPT;
    "matrix/matrix.json" JSON;
    "page/early.js" SCRIPT;
    "page/keys.js" SCRIPT;
    "page/links.js" SCRIPT;
    "page/state.js" SCRIPT;
    "page/time.js" SCRIPT;
    "page/views.js" SCRIPT;
    "play/bank.js" SCRIPT;
    "play/captions.js" SCRIPT;
    "play/challenge.js" SCRIPT;
    "play/challenges.js" SCRIPT;
    "play/game.js" SCRIPT;
    "play/graph.css" CSS;
    "play/graph.js" SCRIPT;
    "play/landing.js" SCRIPT;
    "play/live.js" SCRIPT;
    "play/play.css" CSS;
    "play/run.js" SCRIPT;
    "shell/dom.js" SCRIPT;
    "shell/help.js" SCRIPT;
    "shell/menu.js" SCRIPT;
    "shell/notices.js" SCRIPT;
    "shell/past.js" SCRIPT;
    "shell/player.js" SCRIPT;
    "shell/theme.js" SCRIPT;
    "shell/transport.js" SCRIPT;
    "shell/waiting.js" SCRIPT;
    "sim/editor.js" SCRIPT;
    "sim/gestures.js" SCRIPT;
    "sim/inspector.js" SCRIPT;
    "sim/story.js" SCRIPT;
    "sim/table.js" SCRIPT;
    "sim/verdict.js" SCRIPT;
    "transfer/ladder.js" SCRIPT;
    "transfer/recording.js" SCRIPT;
    "transfer/transfer.css" CSS;
    "transfer/transfer.js" SCRIPT;
    "verdicts/form.js" SCRIPT;
    "verdicts/link.js" SCRIPT;
    "verdicts/verdicts.js" SCRIPT;
};

/// Finds a file by name. The empty name is `index.html`.
pub(crate) fn find(name: &str) -> Option<&'static Asset> {
    let name = if name.is_empty() { "index.html" } else { name };
    ASSETS.iter().find(|asset| asset.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use std::path::Path;

    /// Settings of the tools that check the page's sources.
    const SETTINGS: [&str; 2] = [".prettierrc.json", "jsconfig.json"];

    #[test]
    fn every_file_of_the_page_is_served() {
        let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let mut on_disk = BTreeSet::new();
        let mut directories = vec![web.clone()];
        while let Some(directory) = directories.pop() {
            for entry in std::fs::read_dir(directory).expect("a folder of the page") {
                let path = entry.expect("an entry").path();
                if path.is_dir() {
                    directories.push(path);
                } else {
                    let name = path.strip_prefix(&web).expect("it is below");
                    on_disk.insert(name.to_string_lossy().into_owned());
                }
            }
        }
        let served = ASSETS.iter().map(|asset| asset.name).chain(SETTINGS).map(str::to_owned);
        assert_eq!(on_disk, served.collect());
    }
}
