//! Reads the state of local processes from `/proc`.

/// The fields of `/proc/PID/stat` that job control needs.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Process {
    /// Whether the process has exited but has not been reaped.
    pub(super) is_zombie: bool,
    pub(super) parent: i32,
    pub(super) group: i32,
    pub(super) session: i32,
}

impl Process {
    pub(super) fn of(pid: i32) -> Option<Process> {
        Process::parse(&std::fs::read(format!("/proc/{pid}/stat")).ok()?)
    }

    fn parse(stat: &[u8]) -> Option<Process> {
        // Skip the process name by finding the last `)`. The name is in parentheses and may itself
        // contain any bytes, including `)`.
        let name_end = stat.iter().rposition(|byte| *byte == b')')?;
        let mut fields = std::str::from_utf8(&stat[name_end + 1..]).ok()?.split_ascii_whitespace();
        let is_zombie = matches!(fields.next()?, "Z" | "X");
        let mut numbers = fields.map_while(|field| field.parse().ok());
        let (parent, group, session) = (numbers.next()?, numbers.next()?, numbers.next()?);
        Some(Process { is_zombie, parent, group, session })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stat_is_parsed_for_any_process_name() {
        let process = Process::parse(b"12 (a) S (\xff) 7) Z 1 34 56 34816 12 0");
        let expected = Process { is_zombie: true, parent: 1, group: 34, session: 56 };
        assert_eq!(process, Some(expected));
        assert_eq!(Process::parse(b"12 (sh"), None);
    }
}
