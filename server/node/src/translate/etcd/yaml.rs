//! Reads etcd's YAML configuration file, and the manifest of a pod that runs etcd.

mod tree;

use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::translate::error::{TranslateError, invalid};

/// The Boolean flags whose value affects the translation.
const SWITCHES: [&str; 4] =
    ["client-cert-auth", "enable-grpc-gateway", "peer-client-cert-auth", "strict-reconfig-check"];

/// What a YAML file says about etcd.
pub(super) enum Document {
    /// etcd's own file, with its keys converted to flag names.
    Configuration(Vec<(String, String)>),
    /// A pod's etcd container.
    Pod(Container),
}

pub(super) struct Container {
    /// The command and its arguments.
    pub(super) words: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    /// The directories in the container that are mounted from the host, each with its host path.
    mounts: Vec<(String, String)>,
}

impl Container {
    /// The host's path for a path in the container. Any other value stays as it is.
    pub(super) fn on_host(&self, value: &str) -> String {
        let mounts = self.mounts.iter().filter_map(|(inside, outside)| {
            let rest = Path::new(value).strip_prefix(inside).ok()?;
            Some((inside.len(), Path::new(outside).components().chain(rest.components())))
        });
        mounts.max_by_key(|(length, _)| *length).map_or_else(
            || value.to_owned(),
            |(_, path)| path.collect::<PathBuf>().display().to_string(),
        )
    }
}

pub(super) fn parse(path: &Path, text: &str) -> Result<Document, TranslateError> {
    let failed = |problem: String| invalid(path.display(), problem);
    let documents = tree::documents(text).map_err(|it| failed(format!("invalid YAML: {it}")))?;
    let root = documents.iter().find(|it| it["kind"].as_str() == Some("Pod")).or(documents.first());
    let root = root.filter(|root| root.is_object()).ok_or_else(|| {
        failed("expected etcd's YAML file, a pod manifest, or lines such as ETCD_NAME=…".to_owned())
    })?;
    match root["kind"].as_str() {
        None => Ok(Document::Configuration(flags(root, "").into_iter().map(respell).collect())),
        Some("Pod") => container(&root["spec"]).map(Document::Pod).map_err(failed),
        Some(kind) => Err(failed(format!("expected the manifest of a Pod, not of a {kind}"))),
    }
}

fn flags(mapping: &Value, prefix: &str) -> Vec<(String, String)> {
    let mut all = Vec::new();
    for (key, value) in mapping.as_object().into_iter().flatten() {
        match (key.as_str(), prefix) {
            ("client-transport-security", "") => all.extend(flags(value, "client-")),
            ("peer-transport-security", "") => all.extend(flags(value, "peer-")),
            (key @ ("allowed-cn" | "allowed-hostname"), "client-" | "peer-") => {
                all.push((format!("{prefix}cert-{key}"), scalar(value)));
            }
            ("crl-file", "client-") => all.push(("client-crl-file".to_owned(), scalar(value))),
            (key, "peer-") => all.push((format!("peer-{key}"), scalar(value))),
            (key, _) => all.push((key.to_owned(), scalar(value))),
        }
    }
    all
}

/// Converts the spellings that etcd accepts only in YAML: the Booleans of YAML 1.1, and the
/// exponent with which Go's templates print large numbers.
fn respell((name, value): (String, String)) -> (String, String) {
    let is_switch = SWITCHES.contains(&name.as_str());
    let lower = value.to_ascii_lowercase();
    let value = match lower.as_str() {
        "on" | "y" if is_switch => "true".to_owned(),
        "off" | "n" if is_switch => "false".to_owned(),
        text if text.contains("e+") => text.parse::<f64>().map_or(value, |it| it.to_string()),
        _ => value,
    };
    (name, value)
}

/// Converts a value to flag syntax.
fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(scalar).collect::<Vec<_>>().join(","),
        Value::Null => String::new(),
        Value::Object(_) | Value::Bool(_) | Value::Number(_) => value.to_string(),
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn container(pod: &Value) -> Result<Container, String> {
    let runs_etcd = |container: &&Value| match container["command"][0].as_str() {
        Some(program) => Path::new(program).ends_with("etcd"),
        None => container["name"].as_str() == Some("etcd"),
    };
    let container = items(&pod["containers"]).iter().find(runs_etcd);
    let container =
        container.ok_or("no container has etcd as its command; pass etcd's flags after --")?;
    if !items(&container["envFrom"]).is_empty() {
        return Err("the variables of envFrom are unknown; replace it with their values".to_owned());
    }
    let mut variables: Vec<(String, String)> = Vec::new();
    for variable in items(&container["env"]) {
        let name = scalar(&variable["name"]);
        if variable["valueFrom"].is_object() {
            if name.starts_with("ETCD_") {
                return Err(format!("the value of {name} is unknown; replace its valueFrom"));
            }
            continue;
        }
        variables.push((name, expand(&variable["value"], &variables)));
    }
    let words = items(&container["command"]).iter().chain(items(&container["args"]));
    let words = words.map(|word| expand(word, &variables)).collect();
    let mount = |mount: &Value| {
        let volume = items(&pod["volumes"]).iter().find(|it| it["name"] == mount["name"])?;
        let outside =
            format!("{}/{}", volume["hostPath"]["path"].as_str()?, scalar(&mount["subPath"]));
        Some((mount["mountPath"].as_str()?.to_owned(), outside))
    };
    let mounts = items(&container["volumeMounts"]).iter().filter_map(mount).collect();
    Ok(Container { words, variables, mounts })
}

/// Replaces each `$(NAME)` with the variable's value, as Kubernetes does.
fn expand(value: &Value, variables: &[(String, String)]) -> String {
    let replace =
        |text: String, (name, value): &(String, String)| text.replace(&format!("$({name})"), value);
    variables.iter().fold(scalar(value), replace)
}
