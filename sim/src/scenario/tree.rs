//! Path-based access to a TOML tree, so that the shrinker and the serializer need not know each
//! field.

use std::fmt;

use toml::{Table, Value};

#[allow(deprecated, reason = "aliases of released names")]
pub use crate::compat::scenario_tree::*;

/// One component of a [`TreePath`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// A key of a table.
    Key(String),
    /// An index into an array.
    Index(usize),
}

/// The path from the root of the tree to a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreePath(pub Vec<Step>);

/// Prints only the keys, separated by dots: `faults.at` is the start time of any fault.
impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.0.iter().filter_map(|step| match step {
            Step::Key(key) => Some(key.as_str()),
            Step::Index(_) => None,
        });
        f.write_str(&keys.collect::<Vec<_>>().join("."))
    }
}

impl TreePath {
    fn child(&self, step: Step) -> Self {
        let mut steps = self.0.clone();
        steps.push(step);
        Self(steps)
    }
}

/// Returns the paths of all values, parents before their children.
#[must_use]
pub fn paths(table: &Table) -> Vec<TreePath> {
    let mut paths = Vec::new();
    collect_table(table, &TreePath::default(), &mut paths);
    paths
}

fn collect_table(table: &Table, at: &TreePath, paths: &mut Vec<TreePath>) {
    for (key, value) in table {
        let path = at.child(Step::Key(key.clone()));
        paths.push(path.clone());
        collect(value, &path, paths);
    }
}

fn collect(value: &Value, at: &TreePath, paths: &mut Vec<TreePath>) {
    match value {
        Value::Table(table) => collect_table(table, at, paths),
        Value::Array(array) => {
            for (index, value) in array.iter().enumerate() {
                let path = at.child(Step::Index(index));
                paths.push(path.clone());
                collect(value, &path, paths);
            }
        }
        _ => {}
    }
}

/// Returns the value at `path`, if there is one.
#[must_use]
pub fn get<'a>(table: &'a Table, path: &TreePath) -> Option<&'a Value> {
    let (first, rest) = path.0.split_first()?;
    let Step::Key(key) = first else { return None };
    rest.iter()
        .try_fold(table.get(key)?, |value, step| match step {
            Step::Key(key) => value.get(key),
            Step::Index(index) => value.get(*index),
        })
}

/// Replaces the value at `path`. Does nothing if the path does not exist.
pub fn set(table: &mut Table, path: &TreePath, value: Value) {
    if let Some(at) = get_mut(table, &path.0) {
        *at = value;
    }
}

/// Removes the table entry or array element at `path`, if there is one.
pub fn remove(table: &mut Table, path: &TreePath) {
    let Some((last, parent)) = path.0.split_last() else {
        return;
    };
    match (last, parent.is_empty()) {
        (Step::Key(key), true) => {
            table.remove(key);
        }
        (Step::Key(key), false) => {
            if let Some(Value::Table(table)) = get_mut(table, parent) {
                table.remove(key);
            }
        }
        (Step::Index(index), _) => {
            if let Some(Value::Array(array)) = get_mut(table, parent)
                && *index < array.len()
            {
                array.remove(*index);
            }
        }
    }
}

fn get_mut<'a>(table: &'a mut Table, steps: &[Step]) -> Option<&'a mut Value> {
    let (first, rest) = steps.split_first()?;
    let Step::Key(key) = first else { return None };
    rest.iter()
        .try_fold(table.get_mut(key)?, |value, step| match step {
            Step::Key(key) => value.get_mut(key),
            Step::Index(index) => value.get_mut(*index),
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_into_array_of_tables_supports_get_set_and_remove() {
        let mut table: Table = "[[a]]\nb = 1\n[[a]]\nb = 2\nc = 3\n".parse().unwrap();
        let path = paths(&table)
            .into_iter()
            .rfind(|path| path.to_string() == "a.b")
            .unwrap();
        assert_eq!(get(&table, &path), Some(&Value::Integer(2)));
        set(&mut table, &path, Value::Integer(9));
        assert_eq!(get(&table, &path), Some(&Value::Integer(9)));
        remove(&mut table, &path);
        assert_eq!(table, "[[a]]\nb = 1\n[[a]]\nc = 3\n".parse().unwrap());
    }
}
