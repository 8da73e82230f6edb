//! `holdfast cert`: creates a CA, and issues, revokes and inspects certificates.

use std::io::Write;
use std::path::PathBuf;

use serde_json::json;
use support::certificates::Certificate;
use support::clock::Clock;

use self::authority::Authority;
use self::issue::{Files, Subject};
use self::revoke::{Serial, Targets, Updated, parse_serial};
use crate::date::utc;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::shell::word;

mod authority;
mod issue;
mod kubernetes;
mod record;
mod revoke;

/// The default time until a revocation list is outdated.
const LIST_DAYS: u32 = 365;

const LONG_ABOUT: &str = "\
Create and inspect certificates for TLS and mutual TLS (mTLS).

First create a certificate authority (CA), then issue one certificate for each node and each \
user. You can also use an existing CA. All files are in PEM format. The directory issued/ beside \
the CA gets a copy of each certificate, so that you can revoke it after it was replaced.

Keep ca.key secret and off the nodes: it can issue a certificate for any user or node. Nodes and \
clients need only ca.crt and their own certificate and private key. Nodes and clients reload \
these files automatically when you replace them.";

const AFTER_HELP: &str = "\
Examples:
  holdfast cert ca                  create ca.crt, ca.key and an empty ca.crl
  holdfast cert node db1 10.0.0.1   create db1.crt and db1.key, for --tls-cert and --tls-key
  holdfast cert user admin          create admin.crt and admin.key, for --cert and --key
  holdfast cert show admin.crt      show the names, the issuer and the expiry date
  holdfast cert crl                 renew ca.crl, the revocation list for --tls-crl
  holdfast cert revoke admin.crt    add the certificate to ca.crl
  holdfast cert revoke --user app   add all certificates of the user app to ca.crl
  holdfast serve --listen 10.0.0.1:7400 --tls-cert db1.crt --tls-key db1.key --tls-ca ca.crt
  holdfast status --endpoints 10.0.0.1:7400 --cacert ca.crt --cert admin.crt --key admin.key";

/// Create a CA, and issue and inspect certificates for TLS and mTLS
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Create a certificate authority (CA) that signs node and user certificates
    Ca {
        /// Validity period in days
        #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
        #[command(flatten)]
        place: DestinationArgs,
    },
    /// Issue a node certificate
    Node {
        /// The node's host names and IP addresses; `localhost` is added if the CA permits it
        #[arg(value_name = "HOST", required = true)]
        hosts: Vec<String>,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Issue a client certificate that authenticates a user (mTLS)
    User {
        /// The user name
        #[arg(value_name = "NAME")]
        name: String,
        #[command(flatten)]
        issue: IssueArgs,
    },
    /// Revoke certificates: add them to ca.crl, the revocation list for --tls-crl
    Revoke {
        /// The certificate files
        #[arg(value_name = "FILE", required_unless_present_any = ["serial", "user"])]
        files: Vec<PathBuf>,
        /// Revoke every certificate that this directory has issued to the user; may be repeated
        #[arg(long, value_name = "NAME")]
        user: Vec<String>,
        /// The serial number of a certificate, as `cert show` prints it; may be repeated
        #[arg(long, value_name = "HEX", value_parser = parse_serial)]
        serial: Vec<Serial>,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Renew ca.crl before it is outdated
    Crl {
        /// Create an empty list if ca.crl is missing, for a CA that has never had one
        #[arg(long)]
        new: bool,
        #[command(flatten)]
        list: ListArgs,
    },
    /// Show a certificate's names, issuer, serial number and validity period
    Show {
        /// The PEM file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Keep a CA and its certificates in Kubernetes secrets; a Job of the Helm chart runs this
    #[command(hide = true)]
    Kubernetes(kubernetes::Args),
}

#[derive(Debug, clap::Args)]
struct DestinationArgs {
    /// The directory of ca.crt, ca.key and the new files
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    /// Overwrite existing files
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
struct IssueArgs {
    /// Validity period in days; the certificate expires no later than the CA
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Write the certificate even if it fails verification against ca.crt
    #[arg(long)]
    no_verify: bool,
    #[command(flatten)]
    place: DestinationArgs,
}

#[derive(Debug, clap::Args)]
struct ListArgs {
    /// Days until the list is outdated; nodes then still apply it, but raise an alert
    #[arg(long, value_name = "N", default_value_t = LIST_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// The directory of ca.crt, ca.key and ca.crl
    #[arg(long, value_name = "DIR", default_value = ".")]
    dir: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast cert`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let (files, output) = match args.command {
        Command::Ca { days, place } => {
            let files = issue::authority(days)?.write(&place.dir, "ca", place.force)?;
            revoke::create(&place.dir, LIST_DAYS)?;
            (files, place.output)
        }
        Command::Node { hosts, issue } => {
            let name = hosts.first().expect("clap requires a host").clone();
            (sign(&Subject::Node(hosts), &name, &issue)?, issue.place.output)
        }
        Command::User { name, issue } => {
            (sign(&Subject::User(name.clone()), &name, &issue)?, issue.place.output)
        }
        Command::Revoke { files, user, serial, list } => {
            let targets = Targets { files, users: user, serials: serial, may_create: false };
            return update_list(targets, &list);
        }
        Command::Crl { new, list } => {
            return update_list(Targets { may_create: new, ..Targets::default() }, &list);
        }
        Command::Show { file, output } => return show(&file, output.format),
        Command::Kubernetes(args) => return kubernetes::run(&args),
    };
    let (cert, key) = (files.cert.display().to_string(), files.key.display().to_string());
    match output.format {
        Format::Plain => Output::stdout().line(&format!("{} {}", word(cert), word(key)))?,
        Format::Json => Output::stdout().json(&json!({ "cert": cert, "key": key }))?,
    };
    Ok(Exit::Done)
}

fn sign(kind: &Subject, name: &str, options: &IssueArgs) -> Result<Files, Failure> {
    let IssueArgs { days, no_verify, place } = options;
    let issued = issue::sign(&Authority::read(&place.dir)?, kind, *days)?;
    match &issued.defect {
        Some(defect) if *no_verify => warn(defect),
        Some(defect) => {
            return Err(Failure::failed(defect)
                .hint("nothing was written; --no-verify writes the certificate anyway"));
        }
        None => {}
    }
    let files = issued.write(&place.dir, name, place.force)?;
    if let Some(copy) = &files.replaced {
        warn(format_args!(
            "the replaced certificate stays valid until it expires or is revoked; its copy is {}",
            word(copy.display())
        ));
    }
    Ok(files)
}

fn update_list(targets: Targets, list: &ListArgs) -> Result<Exit, Failure> {
    let Updated { path, serials, repeated, next_update } =
        revoke::update(&list.dir, targets, list.days)?;
    for serial in repeated {
        warn(format_args!("serial number {serial} was already revoked"));
    }
    let path = path.display().to_string();
    match list.output.format {
        Format::Plain => Output::stdout().line(&word(path))?,
        Format::Json => Output::stdout()
            .json(&json!({ "crl": path, "serials": serials, "next_update": next_update }))?,
    };
    Ok(Exit::Done)
}

fn warn(warning: impl std::fmt::Display) {
    // A closed stderr cannot be reported anywhere.
    writeln!(std::io::stderr().lock(), "warning: {warning}").ok();
}

fn show(file: &std::path::Path, format: Format) -> Result<Exit, Failure> {
    let certificates =
        Certificate::read_all(file).map_err(|error| Failure::failed(error.to_string()))?;
    let bundle = tls::Bundle::read(file).unwrap_or_default();
    for problem in bundle.ignored {
        warn(problem.error);
    }
    let date = |seconds: i64| utc(u64::try_from(seconds).unwrap_or(0) * 1000);
    let (mut output, now) = (Output::stdout(), Clock::start().wall_s());
    for (place, certificate) in certificates.iter().enumerate() {
        let Certificate { names, issuer, begins, ends, is_authority } = certificate;
        let parsed = bundle.certificates.get(place).and_then(|der| authority::parse(der));
        let serial = parsed.map_or_default(|it| tls::format_serial(it.raw_serial()));
        if format == Format::Json {
            output.json(&json!({
                "names": names, "authority": is_authority, "issuer": issuer,
                "begins": begins, "ends": ends, "serial": serial,
            }))?;
            continue;
        }
        if place > 0 {
            output.line("")?;
        }
        let what = match names.as_slice() {
            _ if *is_authority => "(CA certificate)".to_owned(),
            [] => "(no subject alternative name)".to_owned(),
            names => names.join(", "),
        };
        output.line(&format!("names:   {what}"))?;
        output.line(&format!("issuer:  {issuer}"))?;
        let age = certificate.validity(now);
        output.line(&format!("valid:   {} to {} ({age})", date(*begins), date(*ends)))?;
        output.line(&format!("serial:  {serial}"))?;
    }
    Ok(Exit::Done)
}
