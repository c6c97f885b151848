//! Filters and pages a list on the server, so that the cost of a page does not grow with the list.

use serde::Deserialize;
use serde_json::{Value, json};

/// Offsets and members are looked up only for the rows of one page.
const PAGE_ROWS: usize = 50;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Query {
    /// The topic or group whose partitions are listed.
    pub(super) name: String,
    /// Selects the rows that contain this text, in any case.
    filter: String,
    /// From 0. A page beyond the end selects the last one.
    page: usize,
    /// Whether to list internal topics.
    pub(super) internal: bool,
}

pub(super) struct Page<T> {
    pub(super) rows: Vec<T>,
    index: usize,
    total: usize,
}

impl Query {
    /// Selects the requested page of the rows whose `text` passes the filter.
    pub(super) fn select<T>(&self, mut rows: Vec<T>, text: impl Fn(&T) -> String) -> Page<T> {
        let filter = self.filter.trim().to_lowercase();
        if !filter.is_empty() {
            rows.retain(|row| text(row).to_lowercase().contains(&filter));
        }
        let total = rows.len();
        let index = self.page.min(total.saturating_sub(1) / PAGE_ROWS);
        let rows = rows.into_iter().skip(index * PAGE_ROWS).take(PAGE_ROWS);
        Page {
            rows: rows.collect(),
            index,
            total,
        }
    }
}

impl<T> Page<T> {
    /// The page with `rows` as the JSON form of its rows.
    pub(super) fn to_json(&self, rows: impl Iterator<Item = Value>) -> Value {
        let mut page = json!({"page": self.index, "pageRows": PAGE_ROWS, "total": self.total});
        page["rows"] = rows.collect();
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_beyond_the_end_is_the_last_page_of_the_filtered_rows() {
        let query = Query {
            filter: " ROW-1".to_owned(),
            page: usize::MAX,
            ..Query::default()
        };
        let page = query.select((0..200).collect(), |n| format!("Row-{n}"));
        assert_eq!((page.index, page.total), (2, 111));
        assert_eq!(page.rows, Vec::from_iter(189..200));
        assert_eq!(query.select(Vec::new(), i32::to_string).index, 0);
    }
}
