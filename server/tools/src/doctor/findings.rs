//! The results of the checks, and their output.

use serde::Serialize;
use serde_json::json;

use crate::tool::{self, Failure, counted};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    /// A risk.
    Warning,
    /// Something that does not work.
    Error,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    /// The subject, such as `disk`.
    check: &'static str,
    pub(super) message: String,
    /// Every warning and error has one.
    remedy: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Findings {
    pub(super) fn ok(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(Level::Ok, check, message.into(), None);
    }

    pub(super) fn warning(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add(Level::Warning, check, message.into(), Some(remedy.into()));
    }

    pub(super) fn error(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        remedy: impl Into<String>,
    ) {
        self.add(Level::Error, check, message.into(), Some(remedy.into()));
    }

    /// Brokers usually share their settings, so a repeated finding is dropped.
    fn add(&mut self, level: Level, check: &'static str, message: String, remedy: Option<String>) {
        let finding = Finding {
            level,
            check,
            message,
            remedy,
        };
        if !self.0.contains(&finding) {
            self.0.push(finding);
        }
    }

    /// Reports `check` as passed if it has no finding yet.
    pub(super) fn ok_unless_reported(&mut self, check: &'static str, message: impl Into<String>) {
        if self.0.iter().all(|finding| finding.check != check) {
            self.ok(check, message);
        }
    }

    fn count(&self, level: Level) -> usize {
        self.0.iter().filter(|it| it.level == level).count()
    }

    fn summary(&self) -> String {
        let errors = counted(self.count(Level::Error), "error");
        format!(
            "{errors}, {}",
            counted(self.count(Level::Warning), "warning")
        )
    }

    pub(super) fn print(&self, json: bool) -> Result<(), Failure> {
        if json {
            return tool::print_json(&json!(self.0));
        }
        for finding in &self.0 {
            let level = format!("{:?}", finding.level).to_lowercase();
            tool::print(&format!(
                "{level:<8} {:<10} {}",
                finding.check, finding.message
            ))?;
            if let Some(remedy) = &finding.remedy {
                tool::print(&format!("{:<19} remedy: {remedy}", ""))?;
            }
        }
        tool::print(&self.summary())
    }

    pub(super) fn verdict(&self, is_strict: bool) -> Result<(), Failure> {
        match self.count(Level::Error) > 0 || (is_strict && self.count(Level::Warning) > 0) {
            true => Err(Failure::new(format!("found {}", self.summary()))),
            false => Ok(()),
        }
    }
}
