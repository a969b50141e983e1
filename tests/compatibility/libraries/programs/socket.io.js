// Socket.IO: two servers that share their events through the sharded Redis adapter, each with a real client.
const { once } = require('node:events')
const http = require('node:http')
const { setTimeout: sleep } = require('node:timers/promises')
const { createShardedAdapter } = require('@socket.io/redis-adapter')
const { createClient } = require('redis')
const { Server } = require('socket.io')
const { io } = require('socket.io-client')
const { assert, begin, step, url } = require('steps')

async function until(condition, what) {
  for (let tries = 0; !(await condition()); tries++) {
    assert.ok(tries < 600, `gave up waiting for ${what}`)
    await sleep(100)
  }
}

async function start() {
  const connect = () => createClient({ url }).on('error', () => {}).connect()
  const [publisher, subscriber] = [await connect(), await connect()]
  const listener = http.createServer().listen(0, '127.0.0.1')
  await once(listener, 'listening')
  const server = new Server(listener, { adapter: createShardedAdapter(publisher, subscriber) })
  server.on('connection', socket => socket.join('room'))
  const inbox = []
  const client = io(`http://127.0.0.1:${listener.address().port}`).on('number', number => inbox.push(number))
  await once(client, 'connect')
  await subscriber.ping() // The reply follows those to the adapter's subscriptions.
  return { server, client, inbox }
}

async function assertDelivers(sender, inbox) {
  const numbers = [...Array(50).keys()]
  numbers.forEach(number => sender.emit('number', number))
  await until(() => inbox.length >= numbers.length, '50 messages')
  assert.deepEqual(inbox.splice(0), numbers)
}

async function main() {
  begin('@socket.io/redis-adapter')
  const [a, b] = [await start(), await start()]

  await step('broadcast', () => assertDelivers(a.server, b.inbox))
  await step('rooms', () => assertDelivers(a.server.to('room'), b.inbox))
  await step('fetchSockets', async () => assert.equal((await a.server.fetchSockets()).length, 2))
  if (process.env.AGENTS !== '1') {
    await step('resumes after the leader is killed', async () => {
      process.kill(Number(process.env.LEADER), 'SIGKILL')
      let hasResumed = false
      b.client.once('probe', () => (hasResumed = true))
      await until(() => a.server.to('room').emit('probe') && hasResumed, 'a message after the failover')
      await assertDelivers(a.server.to('room'), b.inbox)
    })
  }
  process.exit()
}

main()
