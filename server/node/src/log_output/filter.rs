//! Parses `HOLDFAST_LOG`.
//!
//! A log target is a module path. Up to release 0.1.2 the server was one crate, so all of its
//! targets started with `server`. Directives for former targets are translated to the current ones.

use tracing::Level;
use tracing_subscriber::EnvFilter;

const VARIABLE: &str = "HOLDFAST_LOG";

/// Maps each log target of earlier releases to its current targets. A submodule of a former target
/// is mapped like its parent.
const FORMER_TARGETS: &[(&str, &[&str])] = &[
    ("load", &["service::limits"]),
    ("load::admission", &["service::limits::admission"]),
    ("server", &["server", "backup", "ctl", "node", "replica", "service", "state", "support"]),
    ("server::admin", &["node::admin"]),
    ("server::certificates", &["support::certificates"]),
    ("server::commands", &["server::commands", "backup", "ctl"]),
    ("server::connection", &["service"]),
    ("server::descriptors", &["node::descriptors"]),
    ("server::edge", &["service::clients"]),
    ("server::listener", &["service"]),
    ("server::login", &["service"]),
    ("server::node", &["node::lifecycle"]),
    ("server::notify", &["node::notify"]),
    ("server::peer", &["node::peer"]),
    ("server::replica", &["replica"]),
    ("server::shutdown", &["node::shutdown"]),
];

/// The log filter of `HOLDFAST_LOG`. The default level is `info`.
pub fn filter() -> Result<EnvFilter, String> {
    parse(&std::env::var(VARIABLE).unwrap_or_default())
}

fn parse(directives: &str) -> Result<EnvFilter, String> {
    let builder = EnvFilter::builder().with_default_directive(Level::INFO.into());
    builder.parse(translate(directives)).map_err(|error| format!("{VARIABLE}: {error}"))
}

/// Replaces the log targets of earlier releases with the current ones in a list of filter
/// directives. Other directives are kept.
fn translate(directives: &str) -> String {
    let mut translated = Vec::new();
    for directive in directives.split(',') {
        let (target, rest) =
            directive.split_at(directive.find(['[', '=']).unwrap_or(directive.len()));
        // Cut the target after its crate name and top-level module. Only that prefix is looked up
        // in `FORMER_TARGETS`, the table of log targets of earlier releases.
        let module_end = target.match_indices("::").nth(1).map_or(target.len(), |(at, _)| at);
        let module = target[..module_end].trim_start().trim_end_matches(':');
        match FORMER_TARGETS.iter().find(|(former, _)| *former == module) {
            Some((_, current)) => translated
                .extend(current.iter().map(|current| (target.len(), format!("{current}{rest}")))),
            None => translated.push((usize::MAX, directive.to_owned())),
        }
    }
    // If two directives name the same target, the later one wins. So sort the translated directives
    // by their original target, with the most specific last. Untranslated directives go after all
    // of them.
    translated.sort_by_key(|(specificity, _)| *specificity);
    translated.into_iter().map(|(_, directive)| directive).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::Targets;

    use super::*;

    /// The most verbose level that the parsed filter enables for `target`.
    fn level(directives: &str, target: &str) -> Option<Level> {
        let targets: Targets = parse(directives).unwrap().to_string().parse().unwrap();
        let levels = [Level::TRACE, Level::DEBUG, Level::INFO, Level::WARN, Level::ERROR];
        levels.into_iter().find(|level| targets.would_enable(target, level))
    }

    #[test]
    fn former_module_selects_only_its_new_target() {
        for (directives, selected, other) in [
            ("info,server::replica=debug", "replica::apply", "node::peer"),
            ("info,server::replica::mend=debug", "replica::value_repair", "service"),
            ("info,server::peer=debug", "node::peer", "node::admin"),
            ("info,server::node=debug", "node::lifecycle::startup", "node::peer"),
            ("info,server::connection=debug", "service::native", "replica"),
            ("info,load=debug", "service::limits::admission", "service::native"),
        ] {
            assert_eq!(level(directives, selected), Some(Level::DEBUG), "{directives}");
            assert_eq!(level(directives, other), Some(Level::INFO), "{directives}");
        }
    }

    #[test]
    fn server_selects_all_server_crates_and_no_others() {
        for target in ["server::commands::serve", "node::peer", "replica", "service", "support"] {
            assert_eq!(level("server=warn", target), Some(Level::WARN), "{target}");
            assert_eq!(level("server", target), Some(Level::TRACE), "{target}");
        }
        assert_eq!(level("server=warn", "engine::log"), None);
    }

    #[test]
    fn more_specific_directive_wins_in_either_order() {
        for specific in ["server::replica=debug", "replica=debug"] {
            for directives in [format!("{specific},server=warn"), format!("server=warn,{specific}")]
            {
                assert_eq!(level(&directives, "replica::apply"), Some(Level::DEBUG));
                assert_eq!(level(&directives, "node::peer"), Some(Level::WARN));
            }
        }
    }

    #[test]
    fn other_directives_and_field_filters_are_kept() {
        for directives in ["", "debug", "warn,audit=info,node::peer=trace", "serverless=off"] {
            assert_eq!(translate(directives), directives);
        }
        assert_eq!(translate("server::peer[{link}]=debug"), "node::peer[{link}]=debug");
        assert_eq!(level("", "replica"), Some(Level::INFO));
    }

    #[test]
    fn invalid_level_is_an_error_that_names_the_variable() {
        assert!(parse("server=loud").unwrap_err().starts_with("HOLDFAST_LOG: "));
    }
}
