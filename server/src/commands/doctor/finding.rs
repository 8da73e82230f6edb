//! The results of `doctor` checks, rendered as text or JSON.

use serde_json::{Map, Value, json};

/// The severity of a finding.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::commands) enum Grade {
    Ok,
    /// A node can run, but not as well as it could.
    Warning,
    /// A node cannot run, or may lose data.
    Bad,
}

impl Grade {
    fn name(self) -> &'static str {
        match self {
            Grade::Ok => "ok",
            Grade::Warning => "warning",
            Grade::Bad => "bad",
        }
    }
}

/// The result of one check.
#[derive(Clone, PartialEq, Debug)]
pub(in crate::commands) struct Finding {
    pub(super) check: &'static str,
    pub(super) grade: Grade,
    pub(super) text: String,
    /// The recommended action.
    pub(super) advice: Option<String>,
    /// Measured values, included in the JSON output.
    pub(super) metrics: Map<String, Value>,
}

impl Finding {
    pub(super) fn ok(check: &'static str, text: impl Into<String>) -> Finding {
        let (text, metrics) = (text.into(), Map::new());
        Finding { check, grade: Grade::Ok, text, advice: None, metrics }
    }

    pub(super) fn warning(
        check: &'static str,
        text: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        let advice = Some(advice.into());
        Finding { grade: Grade::Warning, advice, ..Finding::ok(check, text) }
    }

    pub(super) fn bad(
        check: &'static str,
        text: impl Into<String>,
        advice: impl Into<String>,
    ) -> Finding {
        Finding { grade: Grade::Bad, ..Finding::warning(check, text, advice) }
    }

    pub(super) fn with_metric(mut self, name: &str, value: u64) -> Finding {
        self.metrics.insert(name.to_owned(), value.into());
        self
    }

    fn line(&self) -> String {
        let parts: Vec<&str> =
            [&self.text].into_iter().chain(&self.advice).map(|it| &**it).collect();
        // Keep each finding on one line, even if a system error message spans several.
        let text = parts.join("; ").replace('\n', " ");
        format!("{:<8} {:<10} {text}\n", self.grade.name(), self.check)
    }

    fn object(&self) -> Value {
        let mut object = json!({
            "check": self.check,
            "state": self.grade.name(),
            "text": self.text,
            "advice": self.advice,
        });
        for (name, value) in &self.metrics {
            object[name] = value.clone();
        }
        object
    }
}

/// The highest severity among the findings.
pub(in crate::commands) fn worst(findings: &[Finding]) -> Grade {
    findings.iter().map(|finding| finding.grade).max().unwrap_or(Grade::Ok)
}

/// Renders the findings as text, one per line.
pub(in crate::commands) fn text(findings: &[Finding]) -> String {
    findings.iter().map(Finding::line).collect()
}

/// Renders all findings as one JSON object.
pub(in crate::commands) fn json(findings: &[Finding]) -> Value {
    let checks: Vec<Value> = findings.iter().map(Finding::object).collect();
    json!({ "state": worst(findings).name(), "checks": checks })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_finding_is_one_line_and_one_object() {
        let findings = [
            Finding::ok("disk", "fast").with_metric("p50_us", 50),
            Finding::warning("clock", "two\nlines", "set it"),
        ];
        assert_eq!(
            text(&findings),
            "ok       disk       fast\nwarning  clock      two lines; set it\n"
        );
        let object = json(&findings);
        assert_eq!(object["state"], "warning");
        assert_eq!(
            (&object["checks"][0]["p50_us"], &object["checks"][1]["advice"]),
            (&50.into(), &"set it".into())
        );
        assert_eq!(worst(&[]), Grade::Ok);
    }
}
