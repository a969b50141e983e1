// ioredis: strings, hashes and command batches.
const Redis = require('ioredis')
const { assert, begin, step, stored, url } = require('steps')

async function main() {
  begin('ioredis')
  const client = new Redis(url)

  await step('strings', async () => {
    assert.equal(await client.set('pear', 'ripe', 'EX', 60), 'OK')
    assert.deepEqual(await client.mget('pear', 'plum'), ['ripe', null])
    const counts = await Promise.all(Array.from({ length: 40 }, () => client.incr('hits')))
    assert.equal(Math.max(...counts), 40)
    assert.deepEqual(await stored(), ['hits', 'pear'])
  })
  await step('pipeline()', async () => {
    assert.deepEqual(await client.pipeline().set('a', 1).incr('a').exec(), [[null, 'OK'], [null, 2]])
  })
  await step('multi()', async () => {
    assert.deepEqual(await client.multi().set('a', 7).incr('a').exec(), [[null, 'OK'], [null, 8]])
  })
  await step('hset', async () => {
    assert.equal(await client.hset('hash', 'field', 'value'), 1)
    assert.deepEqual(await client.hgetall('hash'), { field: 'value' })
  })
  client.disconnect()
}

main()
