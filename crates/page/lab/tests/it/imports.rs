//! Import graph of the page's JavaScript modules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Imports of each module or folder.
type Imports = BTreeMap<PathBuf, BTreeSet<PathBuf>>;

fn read(web: &Path, folder: &Path, imports: &mut Imports) {
    for entry in std::fs::read_dir(folder).expect("a folder of the page") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            read(web, &path, imports);
        } else if path.extension().is_some_and(|extension| extension == "js") {
            let text = std::fs::read_to_string(&path).expect("a module");
            let names = text.lines().filter(|line| is_import(line)).map(|line| {
                let name = line.split('\'').nth(1).expect("an import names a file");
                let file = folder.join(name).canonicalize();
                let file = file.unwrap_or_else(|error| panic!("{}: {name}: {error}", path.display()));
                file.strip_prefix(web).expect("it is one of the page's").to_owned()
            });
            let module = path.strip_prefix(web).expect("it is below").to_owned();
            imports.insert(module, names.collect());
        }
    }
}

/// True for the line of an import that names the file: the last one, if there are several.
fn is_import(line: &str) -> bool {
    (line.starts_with("import ") || line.starts_with("} from ")) && line.contains(" from '")
}

/// Removes modules without remaining imports until nothing changes. The rest are the import cycles, and the
/// modules that import them.
fn cycles(mut imports: Imports) -> Imports {
    loop {
        let left: BTreeSet<PathBuf> = imports.keys().cloned().collect();
        imports.retain(|_, names| !names.is_disjoint(&left));
        if imports.len() == left.len() {
            return imports;
        }
    }
}

#[test]
fn neither_modules_nor_folders_of_the_page_import_each_other_in_a_cycle() {
    let web = Path::new(env!("CARGO_MANIFEST_DIR")).join("web").canonicalize().expect("the page's folder");
    let mut modules = Imports::new();
    read(&web, &web, &mut modules);
    assert!(modules.len() > 30, "{modules:?}");
    let mut folders = Imports::new();
    for (module, names) in &modules {
        let folder = |path: &Path| path.parent().expect("a file is in a folder").to_owned();
        let others = names.iter().map(|name| folder(name)).filter(|other| *other != folder(module));
        folders.entry(folder(module)).or_default().extend(others);
    }
    assert_eq!(cycles(modules), Imports::new());
    assert_eq!(cycles(folders), Imports::new());
}
