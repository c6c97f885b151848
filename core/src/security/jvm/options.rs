//! Finds the `-D` options that reach Kafka's JVM.

use alloc::{format, string::String, vec::Vec};

use super::{Host, Jvm, read_file};

/// How a text divides into options. Each kind may name files of a later kind only.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Syntax {
    /// A start script splits the variable at white space. Quotes are ordinary characters.
    Script,
    /// The JVM reads the variable, and removes quotes.
    Variable,
    /// `@FILE` also has comments, and escapes between quotes.
    ArgumentFile,
    /// `-XX:VMOptionsFile=FILE` is read like a variable.
    OptionsFile,
}

/// A later variable overrides an earlier one.
const VARIABLES: [(&str, Syntax); 11] = [
    ("JAVA_TOOL_OPTIONS", Syntax::Variable),
    ("JDK_JAVA_OPTIONS", Syntax::Variable),
    ("KAFKA_HEAP_OPTS", Syntax::Script),
    ("KAFKA_JVM_PERFORMANCE_OPTS", Syntax::Script),
    ("KAFKA_GC_LOG_OPTS", Syntax::Script),
    ("KAFKA_JMX_OPTS", Syntax::Script),
    ("KAFKA_LOG4J_OPTS", Syntax::Script),
    ("KAFKA_OPTS", Syntax::Script),
    ("STRIMZI_JAVA_SYSTEM_PROPERTIES", Syntax::Script),
    ("EXTRA_ARGS", Syntax::Script),
    ("_JAVA_OPTIONS", Syntax::Variable),
];

impl Jvm {
    pub(super) fn read_options(&mut self, host: &dyn Host) -> Result<(), String> {
        for (name, syntax) in VARIABLES {
            self.apply(host, name, &host.variable(name).unwrap_or_default(), syntax)?;
        }
        Ok(())
    }

    fn apply(
        &mut self,
        host: &dyn Host,
        origin: &str,
        text: &str,
        syntax: Syntax,
    ) -> Result<(), String> {
        let words =
            split(text, syntax).ok_or_else(|| format!("{origin}: a quote is not closed"))?;
        for word in words {
            let arguments = word.strip_prefix('@').zip(Some(Syntax::ArgumentFile));
            let options = word
                .strip_prefix("-XX:VMOptionsFile=")
                .zip(Some(Syntax::OptionsFile));
            if let Some(property) = word.strip_prefix("-D") {
                let (name, value) = property.split_once('=').unwrap_or((property, ""));
                self.set(name, value, origin);
            } else if let Some((path, inner)) = arguments.or(options) {
                if inner <= syntax {
                    return Err(format!("{origin}: a file of options cannot name another"));
                }
                let bytes = read_file(host, path).map_err(|cause| format!("{origin}: {cause}"))?;
                let origin = format!("{path} ({origin})");
                self.apply(host, &origin, &String::from_utf8_lossy(&bytes), inner)?;
            } else if let Some(name) = mistyped_property(&word) {
                return Err(format!(
                    "{origin}: the option for {name} must start with -D, without a quote"
                ));
            }
        }
        Ok(())
    }
}

/// The property in a word such as `"-Da.b=c"` or `Da.b=c`, with which Java does not start.
fn mistyped_property(word: &str) -> Option<&str> {
    let bare = word.trim_start_matches(|it: char| !it.is_ascii_alphanumeric());
    let (name, _) = bare.strip_prefix('D')?.split_once('=')?;
    name.contains('.').then_some(name)
}

/// `None` if a quote is not closed.
fn split(text: &str, syntax: Syntax) -> Option<Vec<String>> {
    let is_file = syntax == Syntax::ArgumentFile;
    let (mut words, mut word, mut quote) = (Vec::new(), String::new(), None);
    let mut chars = text.chars().chain(['\n']).peekable();
    while let Some(next) = chars.next() {
        match (next, quote) {
            ('\n' | '\r', Some(_)) if is_file => return None,
            ('\\', Some(_)) if is_file => match chars.next()? {
                '\n' | '\r' => while chars.next_if(char::is_ascii_whitespace).is_some() {},
                'n' => word.push('\n'),
                'r' => word.push('\r'),
                't' => word.push('\t'),
                'f' => word.push('\x0c'),
                other => word.push(other),
            },
            (_, Some(open)) if next == open => quote = None,
            ('"' | '\'', None) if syntax != Syntax::Script => quote = Some(next),
            ('#', None) if is_file && word.is_empty() => {
                while chars.next_if(|it| !matches!(it, '\n' | '\r')).is_some() {}
            }
            (_, None) if next.is_ascii_whitespace() => {
                words.extend(Some(core::mem::take(&mut word)).filter(|it| !it.is_empty()));
            }
            _ => word.push(next),
        }
    }
    quote.is_none().then_some(words)
}
