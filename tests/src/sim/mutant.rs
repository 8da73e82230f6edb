//! Mutants: deliberate bugs that test whether the simulator detects failures.
//!
//! With the `mutants` feature, the mutants of the client, the log, the consensus core and the
//! server can be selected by their own names. Two more mutants model disks that lose acknowledged
//! writes. No software can survive such disks; these mutants show that the simulator detects data
//! loss.

/// One deliberate bug.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mutant {
    /// Some writes of every disk report success and change nothing.
    DiskLosesWrites,
    /// A power cut drops everything that completed since the last start of the process.
    DiskForgetsAtCrash,
    /// A bug in the client.
    #[cfg(feature = "mutants")]
    Client(client::Mutant),
    /// A bug in the storage engine.
    #[cfg(feature = "mutants")]
    Engine(engine::Mutant),
    /// A bug in the consensus core.
    #[cfg(feature = "mutants")]
    Raft(raft::Mutant),
    /// A bug in the server.
    #[cfg(feature = "mutants")]
    Server(state::mutant::Mutant),
}

impl Mutant {
    /// Every mutant of this build.
    pub fn all() -> Vec<Mutant> {
        #[cfg_attr(
            not(feature = "mutants"),
            expect(unused_mut, reason = "the `mutants` feature extends the list")
        )]
        let mut all = vec![Mutant::DiskLosesWrites, Mutant::DiskForgetsAtCrash];
        #[cfg(feature = "mutants")]
        {
            all.extend(client::Mutant::ALL.map(Mutant::Client));
            all.extend(engine::Mutant::ALL.map(Mutant::Engine));
            all.extend(raft::Mutant::ALL.map(Mutant::Raft));
            all.extend(state::mutant::Mutant::ALL.map(Mutant::Server));
        }
        all
    }

    /// Looks up a mutant by name.
    pub fn by_name(name: &str) -> Option<Mutant> {
        Mutant::all().into_iter().find(|mutant| mutant.name() == name)
    }

    /// The mutant's name, as accepted by `--mutant`.
    pub fn name(self) -> String {
        match self {
            Mutant::DiskLosesWrites | Mutant::DiskForgetsAtCrash => format!("{self:?}"),
            #[cfg(feature = "mutants")]
            Mutant::Client(mutant) => format!("{mutant:?}"),
            #[cfg(feature = "mutants")]
            Mutant::Engine(mutant) => format!("{mutant:?}"),
            #[cfg(feature = "mutants")]
            Mutant::Raft(mutant) => format!("{mutant:?}"),
            #[cfg(feature = "mutants")]
            Mutant::Server(mutant) => format!("{mutant:?}"),
        }
    }

    /// Activates this mutant for the whole process. Call this before anything else runs. Raft
    /// mutants use [`Mutant::arm`] instead.
    pub fn choose(self) {
        match self {
            Mutant::DiskLosesWrites | Mutant::DiskForgetsAtCrash => {}
            #[cfg(feature = "mutants")]
            Mutant::Client(mutant) => mutant.choose(),
            #[cfg(feature = "mutants")]
            Mutant::Engine(mutant) => mutant.choose(),
            #[cfg(feature = "mutants")]
            Mutant::Raft(_) => {}
            #[cfg(feature = "mutants")]
            Mutant::Server(mutant) => mutant.choose(),
        }
    }

    /// Enables a Raft mutant in `config`. Does nothing for other mutants.
    pub fn arm(self, config: &mut raft::Config) {
        match self {
            Mutant::DiskLosesWrites | Mutant::DiskForgetsAtCrash => {}
            #[cfg(feature = "mutants")]
            Mutant::Client(_) | Mutant::Engine(_) | Mutant::Server(_) => {}
            #[cfg(feature = "mutants")]
            Mutant::Raft(mutant) => config.mutant = Some(mutant),
        }
        let _: &raft::Config = config;
    }
}
