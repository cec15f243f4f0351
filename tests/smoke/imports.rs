//! Checks the structure of the workspace: which crates may depend on which, and that there are no import cycles.
//!
//! Imports from the `mod.rs` or `lib.rs` above a file are ignored: that is where a folder keeps what its files share.
//! Tests may import everything.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use drachma_sim::bugs::Bug;

/// A module path, starting from the crate's root.
type Module = Vec<String>;
type Imports = BTreeMap<Module, BTreeSet<Module>>;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The source of each module of a package, without comments and tests.
fn modules(package: &Path) -> BTreeMap<Module, String> {
    let mut modules = BTreeMap::new();
    sources(&package.join("src"), &[], &mut modules);
    modules
}

fn sources(folder: &Path, module: &[String], found: &mut BTreeMap<Module, String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap().to_owned();
        let inner = [module, std::slice::from_ref(&name)].concat();
        if name.split('_').any(|word| word == "tests" || word == "testing") {
            continue;
        }
        if path.is_dir() {
            sources(&path, &inner, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            let code =
                code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect::<Vec<_>>().join("\n");
            found.insert(if name == "mod" || name == "lib" { module.to_vec() } else { inner }, code);
        }
    }
}

/// Collects the paths that continue `path` at the start of `code`, in braces too, and returns what follows them.
fn paths<'a>(code: &'a str, path: &[String], found: &mut Vec<Module>) -> &'a str {
    if let Some(mut rest) = code.strip_prefix('{') {
        loop {
            rest = rest.trim_start_matches([' ', '\n', ',']);
            if let Some(after) = rest.strip_prefix('}') {
                return after;
            }
            rest = paths(rest, path, found);
        }
    }
    let (name, rest) = code.split_at(code.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(code.len()));
    let path = [path, &[name.to_owned()]].concat();
    match rest.strip_prefix("::") {
        Some(rest) => paths(rest, &path, found),
        None => {
            found.push(path);
            // `name as other` within braces.
            rest.strip_prefix(" as ")
                .map_or(rest, |rest| rest.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_'))
        }
    }
}

/// The imports of each module, except those from modules above it.
fn imports(modules: &BTreeMap<Module, String>) -> Imports {
    let mut imports = Imports::new();
    for (module, code) in modules {
        let mut found = Vec::new();
        for (at, _) in code.match_indices("crate::") {
            paths(&code[at + "crate::".len()..], &[], &mut found);
        }
        for (at, _) in code.match_indices("super::").filter(|(at, _)| !code[..*at].ends_with("super::")) {
            let rest = code[at..].trim_start_matches("super::");
            let levels = (code.len() - at - rest.len()) / "super::".len();
            paths(rest, &module[..module.len().saturating_sub(levels)], &mut found);
        }
        let known = found
            .iter()
            .filter_map(|path| (0..=path.len()).rev().map(|end| &path[..end]).find(|path| modules.contains_key(*path)));
        let others = known.filter(|other| !module.starts_with(other)).map(<[String]>::to_vec);
        imports.insert(module.clone(), others.collect());
    }
    imports
}

/// The imports that remain after repeatedly removing modules that import none of the rest: the cycles, and what leads
/// to them.
fn cycles(mut imports: Imports) -> Imports {
    loop {
        let left: BTreeSet<Module> =
            imports.iter().filter(|(_, of)| !of.is_empty()).map(|(module, _)| module.clone()).collect();
        if left.len() == imports.len() {
            return imports;
        }
        imports.retain(|module, _| left.contains(module));
        for of in imports.values_mut() {
            of.retain(|module| left.contains(module));
        }
    }
}

/// The same between folders and files in the same folder.
fn of_folders(imports: &Imports) -> Imports {
    let mut folders = Imports::new();
    for (module, of) in imports.iter().filter(|(module, _)| !module.is_empty()) {
        let others = of.iter().map(|other| other[..1].to_vec()).filter(|other| *other != module[..1]);
        folders.entry(module[..1].to_vec()).or_default().extend(others);
    }
    folders
}

#[test]
fn no_file_and_no_folder_imports_what_imports_it() {
    for package in ["actors/node", "clients/rust"] {
        let imports = imports(&modules(&root().join(package)));
        assert!(imports.values().map(BTreeSet::len).sum::<usize>() > 50, "{package}: the imports are found");
        assert_eq!(cycles(of_folders(&imports)), Imports::new(), "{package}: folders");
        assert_eq!(cycles(imports), Imports::new(), "{package}: files");
    }
}

#[test]
fn no_command_imports_another() {
    let imports = imports(&modules(root()));
    let is_command = |module: &Module| module.len() > 1 && module[0] == "commands";
    let mut within_commands = 0;
    for (module, imported) in imports.iter().filter(|(module, _)| is_command(module)) {
        for other in imported.iter().filter(|other| is_command(other)) {
            assert_eq!(module[1], other[1], "{module:?} imports {other:?}; move what both need to src/cli");
            within_commands += 1;
        }
    }
    assert!(within_commands > 10, "the imports are found");
}

#[test]
fn shared_code_imports_no_command_and_commands_do_not_import_the_program() {
    let folders = of_folders(&imports(&modules(root())));
    let imported = |by: &str, name: &str| folders[&vec![by.to_owned()]].contains(&vec![name.to_owned()]);
    assert!(imported("program", "commands") && imported("commands", "cli"), "the imports are found");
    assert_eq!(cycles(folders.clone()), Imports::new());
    for lower in ["commands", "cli", "local"] {
        for upper in ["program", "shell", "run", "commands"] {
            assert!(!imported(lower, upper), "src/{lower} imports src/{upper}; move what both need to src/cli");
        }
    }
}

#[test]
fn each_module_in_commands_is_a_top_level_command() {
    let tree = drachma::program::command_tree();
    for module in modules(root()).keys().filter(|module| module.len() == 2 && module[0] == "commands") {
        assert!(tree.find_subcommand(&module[1]).is_some(), "there is no command `{}`", module[1]);
    }
}

/// The modules of the three pure crates, lowest first. A module may only import those of earlier rows.
const MODULE_LAYERS: [(&str, &[&str]); 3] = [
    (
        "protocol",
        &[
            "wire planted",
            "rng share",
            "ids",
            "time quorum durable format",
            "progress delay",
            "model log",
            "placement",
            "message",
            "stream",
        ],
    ),
    (
        "ledger",
        &[
            "collections output catalog digest",
            "lsm wal mirror backup section genesis",
            "users meter",
            "history",
            "shards",
            "admission",
            "commit",
            "replies",
            "moves",
            "state",
            "access",
            "apply query snapshot",
            "salvage restore scrub",
            "recover",
        ],
    ),
    // No role imports another, so they only meet through messages. The closer is run by the mover.
    (
        "actors",
        &[
            "bootstrap gossip golden role",
            "paxos two_phase_commit closer",
            "replica leader coordinator participant mover placer",
        ],
    ),
];

#[test]
fn each_module_of_the_pure_crates_imports_only_lower_layers() {
    let mut violations = Vec::new();
    for (package, layers) in MODULE_LAYERS {
        let layer = |name: &str| {
            let position = layers.iter().position(|layer| layer.split(' ').any(|module| module == name));
            position.unwrap_or_else(|| panic!("{package}/src/{name} has no layer: give it one"))
        };
        let imports = imports(&modules(&root().join(package)));
        assert!(imports.values().map(BTreeSet::len).sum::<usize>() > 100, "{package}: the imports are found");
        for (module, imported) in imports.iter().filter(|(module, _)| !module.is_empty()) {
            for other in imported.iter().filter(|other| other[0] != module[0]) {
                if layer(&other[0]) >= layer(&module[0]) {
                    violations.push(format!("{package}: {} imports {}", module.join("::"), other.join("::")));
                }
            }
        }
    }
    assert!(violations.is_empty(), "use what lies below, or move what is used: {violations:#?}");
}

#[test]
fn the_parts_of_the_replica_form_layers_with_paxos_at_the_bottom() {
    let mut parts = Imports::new();
    for (module, imported) in imports(&modules(&root().join("actors"))) {
        let part = |module: &Module| (module.len() > 1 && module[0] == "replica").then(|| module[1..].to_vec());
        if let Some(name) = part(&module) {
            parts.insert(name, imported.iter().filter_map(part).collect());
        }
    }
    assert!(parts.values().map(BTreeSet::len).sum::<usize>() > 50, "the imports are found");
    assert_eq!(cycles(of_folders(&parts)), Imports::new(), "folders");
    for paxos in ["acceptor", "learner", "executor"] {
        for other in &parts[&vec![paxos.to_owned()]] {
            let is_above =
                ["reads", "scans", "snapshots", "repair", "rollback", "operator"].contains(&other[0].as_str());
            assert!(!is_above, "the {paxos} imports {other:?}");
        }
    }
    assert_eq!(cycles(parts), Imports::new(), "files");
}

/// Otherwise a path such as `crate::message` would lead to another crate.
#[test]
fn no_crate_exports_a_module_of_another() {
    for package in FOLDERS.values() {
        for (module, code) in modules(package) {
            for (at, _) in code.match_indices("pub use drachma_") {
                let mut exported = Vec::new();
                paths(&code[at + "pub use ".len()..], &[], &mut exported);
                for path in exported {
                    let source = FOLDERS[&path[0].replace('_', "-")].join("src").join(path[1..].join("/"));
                    let is_module = source.is_dir() || source.with_extension("rs").is_file();
                    assert!(!is_module, "{}: {module:?} exports {}", package.display(), path.join("::"));
                }
            }
        }
    }
}

/// The name of each package of the workspace, and its folder.
static FOLDERS: LazyLock<BTreeMap<String, PathBuf>> = LazyLock::new(|| {
    let folder = |package: &serde_json::Value| Path::new(package["manifest_path"].as_str().unwrap()).with_file_name("");
    packages().iter().map(|package| (package["name"].as_str().unwrap().to_owned(), folder(package))).collect()
});

/// The packages below the program that know nothing of a terminal.
const LIBRARIES: [&str; 14] = [
    "actors", "protocol", "formats", "framing", "tls", "ledger", "config", "payments", "admin", "backup", "http",
    "report", "trace", "workload",
];

/// The top folders, from the tools down to the foundations.
const LAYERS: [&str; 8] = ["verification", "bench", "src", "services", "clients", "actors", "ledger", "protocol"];

/// The position in [`LAYERS`] of the package in this folder.
fn layer(package: &Path) -> usize {
    let sources = package.join("src");
    let position = LAYERS.iter().position(|layer| sources.starts_with(root().join(layer)));
    position.unwrap_or_else(|| panic!("{} is in no layer", package.display()))
}

#[test]
fn the_top_folders_import_in_one_direction() {
    let mut edges = 0;
    for package in packages() {
        let folder = Path::new(package["manifest_path"].as_str().unwrap()).parent().unwrap();
        for dependency in package["dependencies"].as_array().unwrap() {
            if dependency["kind"] != "dev"
                && let Some(other) = dependency["path"].as_str()
            {
                assert!(layer(folder) <= layer(Path::new(other)), "{} depends on {other}", folder.display());
                edges += 1;
            }
        }
    }
    assert!(edges > 50, "only {edges} dependencies were found");
}

const BUILD: &str = "--edges=normal,build";

/// Everything that cargo builds with this selection and these edges, for each selected package: lines such as
/// `bytes v1.12.0 default,std`, with the enabled features.
fn dependencies(selection: &str, edges: &str) -> BTreeMap<String, BTreeSet<String>> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", selection, "--locked", edges, "--no-dedupe", "--prefix=none", "--format={p} {f}"])
        .env_remove("CARGO_RESOLVER_FEATURE_UNIFICATION")
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "cargo tree: {}", String::from_utf8_lossy(&output.stderr));
    let trees = String::from_utf8(output.stdout).unwrap();
    trees.split("\n\n").map(|tree| (name(tree).to_owned(), tree.lines().map(str::to_owned).collect())).collect()
}

/// The package in a line of `cargo tree`.
fn name(line: &str) -> &str {
    line.split(' ').next().unwrap()
}

#[test]
fn crates_depend_only_on_what_is_below_them() {
    let trees = dependencies("--workspace", BUILD);
    let uses = |package: &str, other: &str| trees[package].iter().any(|line| name(line) == other);
    assert!(uses("drachma-bench", "drachma") && uses("drachma", "tokio"), "the dependencies are found");
    // An application compiles no engine, and an edit of the engine rebuilds none of these.
    for package in ["client", "payments", "framing", "tls", "formats", "workload"] {
        assert!(!uses(&format!("drachma-{package}"), "drachma-ledger"), "{package} depends on the engine");
    }
    for (package, forbidden) in [
        ("drachma-node", &["drachma-client"][..]),
        // They need no async runtime.
        ("drachma-actors", &["tokio"]),
        ("drachma-formats", &["tokio"]),
        ("drachma-config", &["tokio"]),
        ("drachma-payments", &["tokio"]),
        // These take minutes to build with instrumentation.
        ("drachma-fuzz", &["drachma-node", "drachma-client"]),
        // The first `cargo run` builds no test tools.
        ("drachma", &["drachma-sim", "drachma-workload"]),
    ] {
        for other in forbidden {
            assert!(!uses(package, other), "{package} depends on {other}");
        }
    }
}

#[test]
fn libraries_neither_print_nor_know_exit_statuses() {
    for library in LIBRARIES.map(|name| &FOLDERS[&format!("drachma-{name}")]) {
        for (module, code) in modules(library) {
            for word in ["print!", "println!", "stdout()", "stderr()", "ExitCode", "process::exit"] {
                let place = format!("{}: {}", library.display(), module.join("::"));
                assert!(!code.contains(word), "{place} uses `{word}`; return a value or an error instead");
            }
        }
    }
}

#[test]
fn clients_and_manifests_have_the_version_of_the_workspace() {
    let version = env!("CARGO_PKG_VERSION");
    for (file, text) in [
        ("clients/python/pyproject.toml", format!("\nversion = \"{}\"", version.replace("-dev", ".dev0"))),
        ("clients/typescript/package.json", format!("\"version\": \"{version}\"")),
        ("deploy/kubernetes/chart/Chart.yaml", format!("\nversion: {version}\nappVersion: {version}\n")),
        ("docs/operations/deploy.md", format!("localhost/drachma:{version}`")),
    ] {
        assert!(fs::read_to_string(root().join(file)).unwrap().contains(&text), "{file} lacks {text:?}");
    }
}

/// Otherwise `cargo test --workspace` after `cargo run` would rebuild that dependency and everything above it.
#[test]
fn tools_and_tests_add_no_features_to_dependencies_of_the_root_package() {
    let alone = &dependencies("--package=drachma", BUILD)["drachma"];
    assert!(alone.iter().any(|line| name(line) == "serde" && line.contains("derive")), "the features are found");
    let with_tests = &dependencies("--workspace", "--edges=normal,build,dev")["drachma"];
    let changed: Vec<_> = alone.difference(with_tests).collect();
    assert!(changed.is_empty(), "enable the features of tools and tests for the root package, too: {changed:#?}");
}

/// The packages of the workspace, as `cargo metadata` describes them.
fn packages() -> Vec<serde_json::Value> {
    let arguments = ["metadata", "--no-deps", "--format-version=1"];
    let output = Command::new(env!("CARGO")).args(arguments).current_dir(root()).output().unwrap();
    let metadata: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    metadata["packages"].as_array().unwrap().clone()
}

fn targets() -> Vec<serde_json::Value> {
    packages().iter().flat_map(|package| package["targets"].as_array().unwrap().clone()).collect()
}

#[test]
fn the_gate_runs_every_test_target_that_cargo_test_leaves_out() {
    let targets = targets();
    let left_out: BTreeSet<&str> = targets
        .iter()
        .filter(|target| target["kind"][0] == "test" && target["test"] == false)
        .map(|target| target["name"].as_str().unwrap())
        .collect();
    let script = fs::read_to_string(root().join("verification/gate/tests.sh")).unwrap();
    let lists = script.lines().filter_map(|line| line.split_once("_targets=(")?.1.strip_suffix(')'));
    let in_gate: BTreeSet<&str> = lists.flat_map(str::split_whitespace).collect();
    assert_eq!(left_out, in_gate, "list each target with `test = false` in verification/gate/tests.sh");
}

/// Each test program costs a compilation and a link, so targets without tests turn theirs off. A test added there would
/// never run.
#[test]
fn no_test_is_in_a_target_whose_tests_are_turned_off() {
    let mut files = 0;
    for target in targets().iter().filter(|target| target["kind"][0] == "lib" || target["kind"][0] == "bin") {
        for (path, text) in files_of(Path::new(target["src_path"].as_str().unwrap())) {
            files += 1;
            let has_tests = text.contains("#[cfg(test)]") || text.contains("test]\n");
            assert!(target["test"] == true || !has_tests, "{}: remove `test = false`", path.display());
            let comments = text.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
            let fences = comments.filter_map(|comment| Some(comment.split_once("```")?.1));
            let has_examples = fences.step_by(2).any(|language| language != "text");
            let runs_examples = target["kind"][0] == "bin" || target["doctest"] == true;
            assert!(runs_examples || !has_examples, "{}: remove `doctest = false`", path.display());
        }
    }
    assert!(files > 500, "only {files} files were found");
}

/// A module's file and those of the modules below it, each with its text.
fn files_of(path: &Path) -> Vec<(PathBuf, String)> {
    let text = fs::read_to_string(path).unwrap();
    let owns_folder = ["lib.rs", "main.rs", "mod.rs"].iter().any(|name| path.ends_with(name));
    let folder = if owns_folder { path.parent().unwrap().to_owned() } else { path.with_extension("") };
    let mut files = Vec::new();
    for line in text.lines().filter(|line| line.starts_with("mod ") || line.starts_with("pub")) {
        let Some((_, name)) = line.strip_suffix(';').and_then(|line| line.split_once("mod ")) else { continue };
        let places = [folder.join(format!("{name}.rs")), folder.join(name).join("mod.rs")];
        files.extend(places.iter().filter(|place| place.exists()).flat_map(|place| files_of(place)));
    }
    files.push((path.to_owned(), text));
    files
}

/// The compiler cannot check this, because the list of planted bugs lies above the code that they are planted in.
#[test]
fn the_listed_bugs_are_those_that_are_planted() {
    let mut planted = BTreeSet::new();
    for package in FOLDERS.values() {
        for (_, code) in modules(package).into_iter().filter(|(_, code)| code.contains("planted!(")) {
            for rest in code.split("Bug::").skip(1) {
                planted.insert(rest.chars().take_while(char::is_ascii_alphanumeric).collect::<String>());
            }
        }
    }
    planted.remove("");
    let listed: BTreeSet<String> = Bug::ALL.iter().map(|bug| bug.identifier().to_owned()).collect();
    let unmatched: Vec<_> = planted.symmetric_difference(&listed).collect();
    assert!(unmatched.is_empty(), "either not planted, or not in verification/sim/src/bugs.rs: {unmatched:?}");
}
