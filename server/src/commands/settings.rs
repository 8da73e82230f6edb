//! The node settings as command-line flags, shared by `serve`, `config`, `doctor` and `debug`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Arg, ArgAction, ArgMatches};
use ctl::outcome::Failure;
use node::config::{ConfigErrors, Loaded, SETTINGS, Setting};

mod help;

/// The `--config` flag and one flag for each node setting.
#[derive(Debug, clap::Args)]
pub(crate) struct ConfigArgs {
    #[arg(long, value_name = "FILE", help = "TOML configuration file")]
    #[arg(long_help = "TOML configuration file [env: HOLDFAST_CONFIG]")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

impl ConfigArgs {
    /// Merges the configuration file, the environment and the flags. Fails with a usage error that
    /// lists every problem.
    pub(crate) fn load(&self) -> Result<Loaded, Failure> {
        self.read().map_err(|errors| usage(&errors))
    }

    /// Like [`ConfigArgs::load`], but returns the raw errors for callers that format them
    /// differently.
    pub(crate) fn read(&self) -> Result<Loaded, ConfigErrors> {
        let env = |name: &str| std::env::var_os(name);
        let file = self.config.clone().or_else(|| config_file_of(env("HOLDFAST_CONFIG")));
        Loaded::from_sources(file.as_deref(), env, &self.settings.0)
    }
}

fn config_file_of(variable: Option<OsString>) -> Option<PathBuf> {
    variable.filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Formats configuration errors as a usage failure with one `error:` line each.
fn usage(errors: &ConfigErrors) -> Failure {
    Failure::usage(errors.to_string().replace('\n', "\nerror: "))
        .hint("`holdfast serve --help` lists all settings")
}

/// The settings that were given as flags.
#[derive(Debug)]
struct Settings(Vec<(&'static str, String)>);

impl clap::Args for Settings {
    fn augment_args(command: clap::Command) -> clap::Command {
        // Every start of the binary defines all commands, and five of them have these flags.
        static ARGUMENTS: LazyLock<Vec<Arg>> =
            LazyLock::new(|| help::in_group_order().into_iter().map(argument).collect());
        command.args(ARGUMENTS.iter())
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Settings::augment_args(command)
    }
}

fn argument(setting: &'static Setting) -> Arg {
    let long_help = format!("{} [env: {}]", setting.help, setting.env_name());
    let arg = Arg::new(setting.flag).long(setting.flag).help_heading(help::heading(setting));
    let arg = arg.hide(setting.is_hidden());
    let arg = match help::summary(setting) {
        Some(summary) => arg.help(summary).long_help(long_help),
        None => arg.help(long_help).hide_short_help(true),
    };
    match setting.value_name {
        "" => arg.num_args(0..=1).require_equals(true).default_missing_value("true"),
        value_name if setting.is_list() => arg.value_name(value_name).action(ArgAction::Append),
        value_name => arg.value_name(value_name),
    }
}

impl clap::FromArgMatches for Settings {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Settings, clap::Error> {
        let given = |flag| {
            let values: Vec<&str> = matches.get_many::<String>(flag)?.map(String::as_str).collect();
            Some((flag, values.join(",")))
        };
        Ok(Settings(SETTINGS.iter().filter_map(|setting| given(setting.flag)).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Settings::from_arg_matches(matches)?;
        Ok(())
    }
}
