// rate-limiter-flexible: a budget of points per key and time window.
const Redis = require('ioredis')
const { RateLimiterRedis } = require('rate-limiter-flexible')
const { assert, begin, step, stored, url } = require('steps')

async function main() {
  begin('rate-limiter-flexible')
  const client = new Redis(url)
  const limiter = new RateLimiterRedis({ storeClient: client, points: 6, duration: 86400 })

  await step('consume', async () => {
    const results = await Promise.allSettled(Array.from({ length: 20 }, () => limiter.consume('ada')))
    // An exhausted budget is reported as a result; an Error is a real failure.
    const errors = results.filter(result => result.reason instanceof Error)
    if (errors.length) throw errors[0].reason
    assert.equal(results.filter(result => result.status === 'fulfilled').length, 6)
    assert.equal((await stored()).length, 1)
    const { msBeforeNext } = results.at(-1).reason
    assert.ok(msBeforeNext > 0 && msBeforeNext <= 86400000, `${msBeforeNext}`)
  })
  await step('get', async () => assert.equal((await limiter.get('ada')).consumedPoints, 20))
  await step('delete', async () => {
    await limiter.delete('ada')
    assert.deepEqual(await stored(), [])
  })
  client.disconnect()
}

main()
