//! Deliberate one-line bugs in the client's core, which the simulator must detect.
//!
//! With the `mutants` feature, [`Mutant::choose`] enables one bug for the whole process. Without
//! the feature, all bugs are disabled at compile time.

#[cfg(feature = "mutants")]
use std::sync::OnceLock;

/// Defines [`Mutant`] and the list of its variants.
macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// One deliberate bug.
        #[cfg_attr(
            not(feature = "mutants"),
            expect(unreachable_pub, reason = "the type is only exported with the feature")
        )]
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[non_exhaustive]
        pub enum Mutant {
            $($(#[$doc])+ $name,)+
        }

        #[cfg(feature = "mutants")]
        impl Mutant {
            /// Every deliberate bug that this crate can enable.
            pub const ALL: [Mutant; [$(Mutant::$name),+].len()] = [$(Mutant::$name),+];
        }
    };
}

mutants! {
    /// Retries a write that has no session, although the first attempt may have been applied. See
    /// P45 in `docs/internals/pitfalls.md`.
    RepeatedWithoutSession,
    /// Gives the retry of a session's write a new sequence number, which defeats deduplication. See
    /// P45 in `docs/internals/pitfalls.md`.
    RepeatedUnderNewSequence,
    /// Sends keep-alives and lock requests on the connection that carries reads and writes.
    ControlBehindData,
    /// Sends a queued call although its response will arrive after its deadline.
    LateCallsSent,
}

#[cfg(feature = "mutants")]
impl Mutant {
    /// Enables this bug for the rest of the process's lifetime.
    ///
    /// Panics if a mutant has already been chosen.
    pub fn choose(self) {
        CHOSEN.set(self).expect("a process has one mutant");
    }
}

#[cfg(feature = "mutants")]
static CHOSEN: OnceLock<Mutant> = OnceLock::new();

/// Returns whether `mutant` is enabled.
#[cfg(feature = "mutants")]
pub(crate) fn is(mutant: Mutant) -> bool {
    CHOSEN.get() == Some(&mutant)
}

/// Always returns `false`, because the `mutants` feature is disabled.
#[cfg(not(feature = "mutants"))]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
