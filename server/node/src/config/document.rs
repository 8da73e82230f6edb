//! Checks that `docs/reference/configuration.md` matches the table of settings.
//! `HOLDFAST_REWRITE_GOLDEN=1` regenerates the list of settings in that document.

use std::path::{Path, PathBuf};

use super::{NodeConfig, SETTINGS, Setting};

const BEGIN: &str = "<!-- settings: written by the tests -->\n";
const END: &str = "<!-- end of settings -->\n";

/// A Markdown table with one row per setting that the help shows.
fn table() -> String {
    let mut table = "| flag | default | what it does |\n| --- | --- | --- |\n".to_owned();
    for setting in SETTINGS.iter().filter(|setting| !setting.is_hidden()) {
        let value = if setting.value_name.is_empty() { "" } else { " " };
        let flag = format!("--{}{value}{}", setting.flag, setting.value_name);
        let help =
            setting.help.split(" [default: ").next().expect("split yields at least one item");
        let line = [format!("`{flag}`"), setting.default_text().to_owned(), help.to_owned()];
        let cells = line.map(|cell| cell.replace('|', "\\|"));
        table.extend(["| ", &cells.join(" | "), " |\n"]);
    }
    table
}

#[test]
fn documented_settings_match_the_help() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("the start marker exists");
    let (listed, after) = rest.split_once(END).expect("the end marker exists");
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        let text = [before, BEGIN, &table(), END, after].concat();
        return std::fs::write(&path, text).unwrap();
    }
    assert_eq!(listed, table(), "HOLDFAST_REWRITE_GOLDEN=1 regenerates the list");
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

#[track_caller]
fn load(text: &str) -> NodeConfig {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    NodeConfig::load(Some(&path), |_| None, &[]).unwrap()
}

/// Every TOML example in the documentation must load without errors.
#[test]
fn documented_examples_are_valid() {
    for page in ["reference/configuration.md", "operations/deploy.md"] {
        let text = std::fs::read_to_string(root().join("docs").join(page)).unwrap();
        let examples: Vec<&str> = text.split("```toml\n").skip(1).collect();
        assert!(!examples.is_empty());
        for example in examples {
            load(example.split_once("```").unwrap().0);
        }
    }
}

#[test]
fn packaged_file_and_its_commented_example_are_valid() {
    let text = std::fs::read_to_string(root().join("deploy/holdfast.toml")).unwrap();
    assert_eq!(load(&text).data, Path::new("/var/lib/holdfast"));
    let remarks = text.lines().filter_map(|line| line.strip_prefix("# "));
    let is_example = |line: &&str| {
        let key = line.split_once(" = ").map(|(key, _)| key);
        *line == "[peers]"
            || key.is_some_and(|key| key.parse::<u64>().is_ok() || Setting::by_key(key).is_some())
    };
    let example: Vec<&str> = remarks.filter(is_example).collect();
    assert_eq!(load(&example.join("\n")).peers.len(), 3);
}
