// Starts three nodes and a console as child processes.
const { spawn } = require('child_process')
const { once } = require('events')
const fs = require('fs')
const net = require('net')
const path = require('path')
const readline = require('readline')

const children = []
process.on('exit', () => children.forEach((child) => child.kill('SIGKILL')))
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1))

// The ports are below the ephemeral range, so that no outgoing connection takes one first.
// The suites that may run concurrently use ports below 16100 or from 19000.
let nextPort = 16100 + (process.pid % 280) * 10
async function freePort() {
  for (;;) {
    const server = net.createServer().listen(nextPort++, '127.0.0.1')
    if (await once(server, 'listening').catch(() => false)) {
      const { port } = server.address()
      await once(server.close(), 'close')
      return port
    }
  }
}

// Starts a process that is killed when the suite ends.
function background(binary, args, log) {
  const child = spawn(binary, args, { stdio: ['pipe', 'pipe', fs.openSync(log, 'w')] })
  children.push(child)
  return child
}

// Starts a node or a console, and returns when it has printed its first screen.
async function serve(binary, args, log) {
  const child = background(binary, args, log)
  let url
  for await (const line of readline.createInterface({ input: child.stdout })) {
    url ??= /^ {2}console +(\S+)/.exec(line)?.[1]
    if (line.includes('Ctrl-C')) return { child, url }
  }
  throw new Error(`ottla ${args[0]} did not start: see ${log}`)
}

async function startNodes(binary, directory) {
  const nodes = []
  for (const id of [1, 2, 3]) nodes.push({ id, port: await freePort(), controllerPort: await freePort() })
  const voters = nodes.map((node) => `${node.id}@127.0.0.1:${node.controllerPort}`)
  await Promise.all(nodes.map(async (node) => {
    const data = path.join(directory, `node${node.id}`)
    fs.rmSync(data, { recursive: true, force: true })
    fs.writeFileSync(`${data}.properties`, [
      `node.id=${node.id}`,
      `log.dirs=${data}`,
      `listeners=PLAINTEXT://127.0.0.1:${node.port},CONTROLLER://127.0.0.1:${node.controllerPort}`,
      'controller.listener.names=CONTROLLER',
      `controller.quorum.voters=${voters}`,
      'ottla.cluster.id=q1Sh-9_ISia_zwGINzRvyQ',
      `broker.rack=rack-${node.id}`,
      'default.replication.factor=3',
      'min.insync.replicas=2',
      'offsets.topic.num.partitions=3',
      'offsets.topic.replication.factor=3',
      'transaction.state.log.num.partitions=3',
      'group.initial.rebalance.delay.ms=0',
      'authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer',
      'super.users=User:ANONYMOUS',
    ].join('\n'))
    node.child = (await serve(binary, ['server', `${data}.properties`], `${data}.log`)).child
  }))
  return { nodes, bootstrap: nodes.map((node) => `127.0.0.1:${node.port}`).join() }
}

module.exports = { background, serve, startNodes }
