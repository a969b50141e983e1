// Keyv: one interface to many stores, with @keyv/redis.
const { default: KeyvRedis } = require('@keyv/redis')
const { Keyv } = require('keyv')
const { assert, begin, step, stored, url } = require('steps')

async function main() {
  begin('@keyv/redis')
  const store = new KeyvRedis(url)
  const cache = new Keyv({ store })
  // Keyv emits errors as events, and returns as if the key were missing.
  const errors = []
  cache.on('error', error => errors.push(error))

  const told = act => async () => {
    errors.length = 0
    try {
      await act()
    } finally {
      if (errors.length) throw errors[0]
    }
  }
  await step('get, set, delete', told(async () => {
    await cache.set('pear', { price: 3 }, 60000)
    assert.deepEqual([await cache.get('pear'), await cache.get('plum')], [{ price: 3 }, undefined])
    assert.equal((await stored()).length, 1)
    assert.deepEqual([await cache.delete('pear'), await cache.has('pear')], [true, false])
  }))
  await step('setMany', told(async () => {
    await cache.setMany([{ key: 'nut', value: 1 }, { key: 'date', value: 2 }])
    assert.deepEqual(await cache.getMany(['nut', 'date']), [1, 2])
  }))
  await step('clear', told(async () => {
    await cache.clear()
    assert.deepEqual(await stored(), [])
  }))
  await cache.disconnect()
}

main()
