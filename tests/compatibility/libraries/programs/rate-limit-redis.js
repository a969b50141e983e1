// rate-limit-redis: the store of express-rate-limit.
const express = require('express')
const { rateLimit } = require('express-rate-limit')
const { RedisStore } = require('rate-limit-redis')
const { createClient } = require('redis')
const { assert, begin, serving, step, stored, url } = require('steps')

async function main() {
  begin('rate-limit-redis')
  const client = await createClient({ url }).connect()
  // The store loads its scripts immediately, and does not handle a rejection itself.
  const refused = new Promise((_, reject) => process.on('unhandledRejection', reject))
  refused.catch(() => {})

  await step('rateLimit', async () => {
    const store = new RedisStore({ sendCommand: (...words) => client.sendCommand(words) })
    const app = express()
    app.use(rateLimit({ windowMs: 86400000, limit: 6, store, keyGenerator: () => 'all' }))
    app.get('/', (_, answer) => answer.send('page'))
    await serving(app, async page => {
      const asked = Promise.all(Array.from({ length: 20 }, async () => (await fetch(page)).status))
      const statuses = (await Promise.race([asked, refused])).sort()
      assert.deepEqual(statuses, [...Array(6).fill(200), ...Array(14).fill(429)])
    })
    assert.equal((await store.get('all')).totalHits, 20)
    assert.equal((await stored()).length, 1)
  })
  client.destroy()
}

main()
