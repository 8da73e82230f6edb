//! `holdfast man`: generates manual pages.

use std::path::{Path, PathBuf};
use std::{fs, io};

use ctl::outcome::{Exit, Failure};

const AFTER_HELP: &str = "\
Example:
  holdfast man ~/.local/share/man/man1      then read, for example, `man holdfast-serve`";

/// Generate a manual page for each command
///
/// Writes holdfast.1, and one page such as holdfast-serve.1 for each command, from the same text as
/// --help.
#[derive(Debug, clap::Args)]
#[command(after_help = AFTER_HELP)]
pub(crate) struct Args {
    /// The directory for the pages; it is created if it does not exist
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

/// Writes the pages for the command line that `root` defines.
pub(crate) fn run(args: &Args, root: clap::Command) -> Result<Exit, Failure> {
    let Args { dir } = args;
    // The full version names the commit and the formats, which do not fit in a page's footer.
    let mut root = root.version(env!("CARGO_PKG_VERSION")).disable_help_subcommand(true);
    root.build();
    fs::create_dir_all(dir).and_then(|()| write_pages(&root, dir)).map_err(|error| {
        Failure::failed(format!("cannot write manual pages to {}: {error}", dir.display()))
    })?;
    Ok(Exit::Done)
}

fn write_pages(command: &clap::Command, dir: &Path) -> io::Result<()> {
    let footer = concat!("holdfast ", env!("CARGO_PKG_VERSION"));
    clap_mangen::Man::new(command.clone()).source(footer).generate_to(dir)?;
    let mut visible = command.get_subcommands().filter(|it| !it.is_hide_set());
    visible.try_for_each(|subcommand| write_pages(subcommand, dir))
}
