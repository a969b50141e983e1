// node-redis: strings, hashes and command batches.
const { createClient } = require('redis')
const { assert, begin, step, stored, url } = require('steps')

async function main() {
  begin('redis')
  const client = await createClient({ url }).connect()

  await step('strings', async () => {
    assert.equal(await client.set('pear', 'ripe', { EX: 60 }), 'OK')
    assert.deepEqual([await client.get('pear'), await client.get('plum')], ['ripe', null])
    assert.equal(await client.set('pear', 'green', { NX: true }), null)
    const counts = await Promise.all(Array.from({ length: 40 }, () => client.incr('hits')))
    assert.equal(Math.max(...counts), 40)
    assert.deepEqual(await stored(), ['hits', 'pear'])
    const found = []
    for await (const keys of client.scanIterator()) found.push(...[keys].flat())
    assert.deepEqual(found, ['hits', 'pear'])
  })
  await step('multi().execAsPipeline()', async () => {
    assert.deepEqual(await client.multi().set('a', '1').incr('a').get('a').execAsPipeline(), ['OK', 2, '2'])
  })
  await step('multi().exec()', async () => {
    assert.deepEqual(await client.multi().set('a', '7').incr('a').exec(), ['OK', 8])
  })
  await step('hset', async () => {
    assert.equal(await client.hSet('hash', 'field', 'value'), 1)
    assert.deepEqual({ ...(await client.hGetAll('hash')) }, { field: 'value' })
  })
  client.destroy()
}

main()
