// Pass each input line through the library that the argument names, with its ordinary Sentinel settings.
const fs = require('node:fs')
const readline = require('node:readline')
const { setTimeout: sleep } = require('node:timers/promises')

const { ports, login } = JSON.parse(fs.readFileSync('settings.json'))
const sentinels = ports.map(port => ({ host: '127.0.0.1', port }))
const tls = login.ssl && { ca: fs.readFileSync(login.ssl_ca_certs) }
const { username, password } = login

async function ioredis() {
  const Redis = require('ioredis')
  const options = {
    sentinels,
    name: 'huton',
    db: 3,
    username,
    password,
    sentinelUsername: username,
    sentinelPassword: password,
    tls,
    sentinelTLS: tls,
    enableTLSForSentinelMode: login.ssl,
  }
  return [new Redis({ ...options, failoverDetector: true }), new Redis({ ...options, role: 'slave-master' })]
}

async function nodeRedis() {
  const options = { username, password, socket: tls ? { tls: true, ...tls } : {} }
  const client = require('redis').createSentinel({
    name: 'huton',
    sentinelRootNodes: sentinels,
    nodeClientOptions: { ...options, database: 3 },
    sentinelClientOptions: options,
  })
  await client.on('error', error => console.log(String(error))).connect()
  return [client, client]
}

async function main(library) {
  const [writer, reader] = await { ioredis, 'node-redis': nodeRedis }[library]()
  for await (const line of readline.createInterface({ input: process.stdin })) {
    for (;;) {
      try {
        await writer.set(library, line)
        console.log('passed', await reader.get(library))
        break
      } catch (error) {
        console.log(error.message)
        await sleep(200)
      }
    }
  }
}

main(process.argv[2])
