//! `holdfast completions`: generates shell completion scripts.

use clap::ValueEnum;

use crate::outcome::{Exit, Failure};
use crate::output::Output;

const LONG_ABOUT: &str = "\
Prints a shell completion script for the commands and flags of holdfast.";

const AFTER_HELP: &str = "\
To enable completion, add the line for your shell to the file shown next to it:
  source <(holdfast completions bash)       ~/.bashrc
  source <(holdfast completions zsh)        ~/.zshrc, after compinit
  holdfast completions fish | source        ~/.config/fish/config.fish";

/// Generate a shell completion script
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The shell to generate the script for
    #[arg(value_name = "SHELL", value_enum)]
    shell: Shell,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Prints the completion script for the command line that `root` defines.
pub fn run(args: &Args, root: &clap::Command) -> Result<Exit, Failure> {
    let shell = match args.shell {
        Shell::Bash => clap_complete::Shell::Bash,
        Shell::Zsh => clap_complete::Shell::Zsh,
        Shell::Fish => clap_complete::Shell::Fish,
    };
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut without_hidden(root), "holdfast", &mut script);
    Output::stdout().write(&script)?;
    Ok(Exit::Done)
}

/// Copies `command` without its hidden flags and subcommands, which shells would otherwise offer.
fn without_hidden(command: &clap::Command) -> clap::Command {
    let flags = command.get_arguments().filter(|flag| !flag.is_hide_set()).cloned();
    let commands = command.get_subcommands().filter(|command| !command.is_hide_set());
    // clap needs a `'static` name. The leak is harmless, because the process exits right
    // afterwards.
    let name: &'static str = command.get_name().to_owned().leak();
    clap::Command::new(name)
        .about(command.get_about().cloned().unwrap_or_default())
        .args(flags)
        .subcommands(commands.map(without_hidden))
}
