// connect-redis: the store of express-session.
const express = require('express')
const session = require('express-session')
// The package exports only an ES module, and import() ignores NODE_PATH.
const { RedisStore } = require(require('path').join(require.resolve('express'), '../../connect-redis/dist/connect-redis.js'))
const { createClient } = require('redis')
const { assert, begin, serving, step, stored, url } = require('steps')

async function main() {
  begin('connect-redis')
  const client = await createClient({ url }).connect()
  const store = new RedisStore({ client })
  const app = express()
  app.use(session({ store, secret: 'secret', resave: false, saveUninitialized: false }))
  app.get('/', (request, answer) => answer.send(String(request.session.name)))
  app.post('/:name', (request, answer) => {
    request.session.name = request.params.name
    answer.send('in')
  })
  app.delete('/', (request, answer) => request.session.destroy(() => answer.send('out')))

  await step('sessions', () => serving(app, async page => {
    const cookie = (await fetch(page + 'ada', { method: 'POST' })).headers.get('set-cookie').split(';')[0]
    const who = async () => (await fetch(page, { headers: { cookie } })).text()
    assert.equal(await who(), 'ada')
    assert.equal((await stored()).length, 1)
    await fetch(page, { method: 'DELETE', headers: { cookie } })
    assert.equal(await who(), 'undefined')
    assert.deepEqual(await stored(), [])
  }))
  await step('all, length, clear', async () => {
    await new Promise((resolve, reject) => store.set('alan', { cookie: {} }, error => error ? reject(error) : resolve()))
    const ask = name => new Promise((resolve, reject) => {
      const settled = (error, result) => error ? reject(error) : resolve(result)
      Promise.resolve(store[name](settled)).catch(reject)
    })
    assert.equal(await ask('length'), 1)
    assert.equal((await ask('all')).length, 1)
    await ask('clear')
    assert.deepEqual(await stored(), [])
  })
  client.destroy()
}

main()
