// Prints the keys of partition 0 from an offset up to the key "end", with KafkaJS.
// usage: reader.js ADDRESS TOPIC OFFSET
const { Kafka, logLevel } = require('kafkajs')

async function main([address, topic, offset]) {
  const kafka = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING })
  const consumer = kafka.consumer({ groupId: `reader-${process.pid}`, maxWaitTimeInMs: 100 })
  consumer.on(consumer.events.GROUP_JOIN, () => consumer.seek({ topic, partition: 0, offset }))
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    eachMessage: async ({ message }) => {
      console.log(String(message.key))
      if (String(message.key) === 'end') process.exit(0)
    },
  })
}

main(process.argv.slice(2))
