//! Produces page views and counts them by page. All running counters share the partitions.
//!
//! ```text
//! cargo run -p ottla-client --example page_views -- visit 127.0.0.1:9092 1000
//! cargo run -p ottla-client --example page_views -- count 127.0.0.1:9092
//! ```

#![allow(clippy::print_stdout, reason = "the counts are the program's output")]

use std::{collections::BTreeMap, error::Error, time::Duration};

use ottla_client::{
    ErrorCode,
    admin::{Admin, AdminError, NewTopic},
    consumer::{Consumer, ConsumerConfig},
    producer::{Producer, Record},
};
use ottla_io::real::{self, RealIo};

const TOPIC: &str = "page-views";
const PAGES: [&str; 4] = ["/", "/search", "/cart", "/help"];

/// A counter exits when no record arrives for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["visit", broker, views] => {
            let views = views.parse()?;
            real::run(|io| visit(io, broker, views))?
        }
        ["count", broker] => real::run(|io| count(io, broker))?,
        _ => Err("usage: page_views visit ADDRESS VIEWS | page_views count ADDRESS".into()),
    }
}

/// Produces `views` page views from three visitors.
async fn visit(io: RealIo, broker: &str, views: usize) -> Result<(), Box<dyn Error>> {
    let admin = Admin::new(io.clone(), [broker])?;
    let created = admin.create_topic(NewTopic::new(TOPIC, 3, -1)).await;
    let exists = matches!(&created, Err(AdminError::Broker(error)) if error.code == ErrorCode::TopicAlreadyExists);
    if !exists {
        created?;
    }
    let producer = Producer::builder(io, [broker]).build()?;
    let mut deliveries = Vec::new();
    for view in 0..views {
        // The visitor is the key, so each visitor's views stay ordered in one partition.
        let visitor = ["alice", "bob", "carol"][view % 3];
        let page = PAGES[view * view % 7 % PAGES.len()];
        let record = Record::to(TOPIC).key(visitor).value(page);
        deliveries.push(producer.queue(record).await?);
    }
    for delivery in deliveries {
        delivery.await?;
    }
    producer.close().await;
    println!("{views} views");
    Ok(())
}

/// Counts the views in the partitions assigned to this group member.
async fn count(io: RealIo, broker: &str) -> Result<(), Box<dyn Error>> {
    let mut consumer = Consumer::new(io, [broker], ConsumerConfig::of_group("counters"))?;
    consumer.subscribe([TOPIC])?;
    let mut counts = BTreeMap::new();
    loop {
        let views = consumer.poll(IDLE_TIMEOUT).await?;
        if views.is_empty() {
            break;
        }
        for view in &views {
            let page = view.value_text();
            *counts.entry(page.into_owned()).or_insert(0) += 1;
        }
    }
    consumer.close().await?;
    for (page, views) in counts {
        println!("{views:>6}  {page}");
    }
    Ok(())
}
