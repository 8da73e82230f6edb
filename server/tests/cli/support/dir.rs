//! Temporary directories for the files that commands read and write.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;
use tls::{Connector, IdentityFiles};

use super::command::{Run, holdfast, run, words};

/// A directory that is removed on drop.
pub(crate) struct Dir(TempDir);

impl Dir {
    pub(crate) fn new() -> Dir {
        Dir(tempfile::tempdir().unwrap())
    }

    /// Creates a directory with text files.
    pub(crate) fn with(files: &[(&str, &str)]) -> Dir {
        let dir = Dir::new();
        for (name, text) in files {
            dir.write(name, text);
        }
        dir
    }

    pub(crate) fn root(&self) -> &Path {
        self.0.path()
    }

    /// The absolute path of a file, which need not exist.
    pub(crate) fn path(&self, name: &str) -> String {
        self.root().join(name).to_str().unwrap().to_owned()
    }

    /// Writes a file, and returns its absolute path.
    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        fs::write(self.path(name), contents).unwrap();
        self.path(name)
    }

    pub(crate) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    /// The sorted names of the entries of the directory `path`.
    pub(crate) fn names(path: &Path) -> Vec<String> {
        let entries = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = entries.map(|name| name.into_string().unwrap()).collect();
        names.sort_unstable();
        names
    }

    pub(crate) fn is_empty(&self) -> bool {
        Dir::names(self.root()).is_empty()
    }

    /// Builds a `holdfast` command that runs in this directory.
    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = holdfast(arguments);
        command.current_dir(self.root());
        command
    }

    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        run(&mut self.command(arguments))
    }
}

/// A directory with a CA from `holdfast cert`, and with one certificate for the nodes 1 to 3.
pub(crate) struct Certificates(pub(crate) Dir);

impl Certificates {
    pub(crate) fn new() -> Certificates {
        let certificates = Certificates(Dir::new());
        certificates.issue("ca");
        certificates.issue("node node 127.0.0.2 127.0.0.3");
        certificates
    }

    /// Runs `holdfast cert` with the words of `line`.
    pub(crate) fn issue(&self, line: &str) {
        run(self.0.command(&["cert"]).args(words(line))).expect(0, &[]);
    }

    /// The flags of a node that uses the certificate for all nodes.
    pub(crate) fn of_node(&self) -> [String; 3] {
        self.of_host("node")
    }

    /// The flags of a node that uses the certificate `name`.
    pub(crate) fn of_host(&self, name: &str) -> [String; 3] {
        self.flags(["--tls-ca", "--tls-cert", "--tls-key"], name)
    }

    /// The flags of a client that presents the certificate `name`.
    pub(crate) fn of_client(&self, name: &str) -> [String; 3] {
        self.flags(["--cacert", "--cert", "--key"], name)
    }

    /// Issues a certificate to a user, and returns the flags of a client that presents it.
    pub(crate) fn of_new_user(&self, name: &str) -> [String; 3] {
        self.issue(&format!("user {name}"));
        self.of_client(name)
    }

    /// A TLS client that trusts the CA, and presents the certificate `name` if there is one.
    pub(crate) fn connector(&self, name: Option<&str>) -> Connector {
        let file = |name: &str, extension| self.0.root().join(format!("{name}.{extension}"));
        let identity = name.map(|it| IdentityFiles { cert: file(it, "crt"), key: file(it, "key") });
        Connector::new(&file("ca", "crt"), identity.as_ref()).unwrap()
    }

    fn flags(&self, [ca, cert, key]: [&str; 3], name: &str) -> [String; 3] {
        let path = self.0.path(name);
        let ca = format!("{ca}={}", self.0.path("ca.crt"));
        [ca, format!("{cert}={path}.crt"), format!("{key}={path}.key")]
    }
}
