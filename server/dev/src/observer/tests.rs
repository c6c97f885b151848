use super::*;

const NOW: Duration = Duration::ZERO;

fn request(api: ApiKey, offset: i64) -> Request {
    let mut request = Request::new(api, "client".into());
    request.add(&"orders".into(), [(0, offset)].into_iter());
    request
}

fn of_group(api: ApiKey, group: &str, offset: i64) -> Request {
    let mut request = request(api, offset);
    request.group = Some(group.into());
    request
}

fn exchange(observer: &mut Observer, connection: u64, request: &Request, result: (i16, i64)) {
    let mut response = Response::default();
    response.add(&"orders".into(), &mut [(0, result.0, result.1)].into_iter());
    observer.on_request(NOW, connection, request);
    observer.on_response(NOW, request, &response);
    observer.on_delivered(NOW, connection, request, &response);
}

/// A write of records with these fingerprints and timestamps.
fn produce(records: &[(u64, i64)]) -> Request {
    let mut request = request(ApiKey::Produce, records.len() as i64);
    request.partitions[0].records = records.to_vec();
    request
}

/// The duplicates of each retried record, if the log has `copies` of it.
fn duplicates(observer: &Observer, copies: u32) -> Vec<(u64, u32)> {
    let retried = observer.retries.by_partition().into_values().flatten();
    retried
        .map(|(id, it)| (id, it.duplicates(copies)))
        .collect()
}

fn start(observer: &mut Observer, group: &str, committed: i64) {
    let mut lookup = of_group(ApiKey::OffsetFetch, group, 0);
    lookup.partitions.clear();
    exchange(observer, 99, &lookup, (0, committed));
}

fn fetch(observer: &mut Observer, connection: u64, from: i64, to: i64) {
    exchange(observer, connection, &request(ApiKey::Fetch, from), (0, to));
}

fn commit(observer: &mut Observer, group: &str, offset: i64, error: i16) {
    let request = of_group(ApiKey::OffsetCommit, group, offset);
    exchange(observer, 99, &request, (error, -1));
}

fn redelivered(observer: &Observer) -> Vec<(&str, i64, i64)> {
    let all = observer.reads.redeliveries.iter();
    all.map(|it| (&*it.group, it.offsets.start, it.offsets.end))
        .collect()
}

#[test]
fn equal_records_are_no_retries_while_each_is_acknowledged() {
    let mut observer = Observer::default();
    exchange(&mut observer, 1, &produce(&[(7, 10), (7, 10)]), (0, 0));
    exchange(&mut observer, 1, &produce(&[(7, 10)]), (0, 2));
    exchange(&mut observer, 2, &produce(&[(7, 11)]), (0, 3));
    assert_eq!(duplicates(&observer, 4), []);
    assert_eq!(observer.acknowledged, 4);
}

#[test]
fn retry_follows_an_error_a_lost_response_or_a_new_connection() {
    let mut observer = Observer::default();
    exchange(&mut observer, 1, &produce(&[(1, 10)]), (7, -1));
    observer.on_request(NOW, 1, &produce(&[(2, 10)]));
    observer.on_abandoned(&produce(&[(2, 10)]));
    exchange(&mut observer, 1, &produce(&[(3, 10), (4, 10)]), (0, 0));
    // Some clients give a retry a new timestamp.
    let retry = produce(&[(1, 20), (2, 20), (3, 10), (4, 20)]);
    exchange(&mut observer, 2, &retry, (0, 0));
    assert_eq!(duplicates(&observer, 2), [(1, 1), (2, 1), (3, 1)]);
    assert_eq!(duplicates(&observer, 1), [(1, 0), (2, 0), (3, 0)]);
}

#[test]
fn retry_of_equal_records_counts_only_the_surplus() {
    let (mut observer, batch) = (Observer::default(), produce(&[(7, 10); 3]));
    exchange(&mut observer, 1, &batch, (0, 0));
    exchange(&mut observer, 1, &batch, (7, -1));
    exchange(&mut observer, 1, &batch, (0, 0));
    assert_eq!(duplicates(&observer, 9), [(7, 3)]);
    assert_eq!(duplicates(&observer, 6), [(7, 0)]);
}

#[test]
fn group_that_resumes_at_its_commit_gets_the_rest_again() {
    let mut observer = Observer::default();
    start(&mut observer, "billing", -1);
    fetch(&mut observer, 1, 0, 50);
    observer.on_close(1);
    // The leader has moved.
    fetch(&mut observer, 2, 50, 100);
    commit(&mut observer, "billing", 30, 0);
    start(&mut observer, "billing", 30);
    fetch(&mut observer, 3, 30, 60);
    fetch(&mut observer, 3, 60, 120);
    assert_eq!(redelivered(&observer), [("billing", 30, 100)]);
    assert_eq!(observer.reads.early_commits, []);
}

#[test]
fn seek_on_a_new_connection_belongs_to_the_same_group() {
    let mut observer = Observer::default();
    start(&mut observer, "billing", -1);
    fetch(&mut observer, 1, 0, 100);
    observer.on_close(1);
    fetch(&mut observer, 2, 80, 150);
    let mut commit = of_group(ApiKey::TxnOffsetCommit, "billing", 150);
    (commit.client_id, commit.transactional_id) = ("producer".into(), Some("id".into()));
    exchange(&mut observer, 3, &commit, (0, -1));
    assert_eq!(redelivered(&observer), [("billing", 80, 100)]);
    assert_eq!(observer.reads.early_commits, []);
}

#[test]
fn other_readers_with_the_same_client_id_are_no_redelivery() {
    let mut observer = Observer::default();
    start(&mut observer, "billing", -1);
    fetch(&mut observer, 1, 0, 100);
    start(&mut observer, "audit", -1);
    fetch(&mut observer, 2, 0, 100);
    fetch(&mut observer, 3, 0, 100);
    // The client never got the first response.
    observer.on_request(NOW, 1, &request(ApiKey::Fetch, 100));
    fetch(&mut observer, 4, 100, 110);
    assert_eq!(redelivered(&observer), []);
}

#[test]
fn stored_commit_beyond_the_fetched_records_is_reported_once() {
    let mut observer = Observer::default();
    start(&mut observer, "billing", -1);
    fetch(&mut observer, 1, 0, 10);
    for (offset, error) in [(10, 0), (50, 25), (15, 0), (15, 0)] {
        commit(&mut observer, "billing", offset, error);
    }
    let [early] = &observer.reads.early_commits[..] else {
        panic!("{:?}", observer.reads.early_commits);
    };
    assert_eq!(early.skipped, 10..15);
}

#[test]
fn group_may_start_at_the_end_without_a_fetch() {
    let mut observer = Observer::default();
    exchange(&mut observer, 1, &request(ApiKey::ListOffsets, 0), (0, 40));
    commit(&mut observer, "billing", 40, 0);
    assert_eq!(observer.reads.early_commits, []);
}

#[test]
fn transaction_is_open_until_its_producer_ends_it_or_is_replaced() {
    let mut observer = Observer::default();
    for (id, apis) in [
        ("ended", [ApiKey::Produce, ApiKey::EndTxn]),
        ("open", [ApiKey::InitProducerId, ApiKey::Produce]),
        ("replaced", [ApiKey::Produce, ApiKey::InitProducerId]),
    ] {
        for api in apis {
            let mut request = Request::new(api, "client".into());
            request.transactional_id = Some(id.into());
            observer.on_request(NOW, 1, &request);
        }
    }
    assert_eq!(
        Vec::from_iter(observer.transactions),
        [("open".into(), NOW)]
    );
    assert_eq!(observer.replaced_transactions, [("replaced".into(), NOW)]);
}
