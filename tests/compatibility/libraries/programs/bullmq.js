// BullMQ for Node.js: jobs, flows, schedulers, events and stalled jobs.
const { once } = require('node:events')
const { setTimeout: sleep } = require('node:timers/promises')
const { FlowProducer, Queue, QueueEvents, Worker } = require('bullmq')
const { assert, begin, database, port, step } = require('steps')

const options = { connection: { host: '127.0.0.1', port, db: database } }
const ran = []
const runs = name => ran.filter(other => other === name).length

async function handle(job) {
  ran.push(job.name)
  if (job.name === 'flaky' && runs('flaky') === 1) throw new Error('the first attempt fails')
  await job.updateProgress(50)
  return job.name === 'parent' ? Object.values(await job.getChildrenValues()) : job.data
}

async function main() {
  begin('bullmq')
  const queue = new Queue('mail', options)
  const flows = new FlowProducer(options)
  const events = new QueueEvents('mail', { ...options, lastEventId: '0' })
  const limiter = { max: 3, duration: 100 }
  const worker = new Worker('mail', handle, { ...options, autorun: false, limiter, metrics: { maxDataPoints: 9 } })
  const result = job => job.waitUntilFinished(events, 120_000)

  await step('priorities, delays and retries', async () => {
    const kinds = { low: { priority: 9 }, high: { priority: 1 }, late: { delay: 200 }, flaky: { attempts: 2, backoff: 50 } }
    const jobs = await queue.addBulk(Object.entries(kinds).map(([name, opts]) => ({ name, data: name, opts })))
    worker.run()
    assert.deepEqual(await Promise.all(jobs.map(result)), Object.keys(kinds))
    assert.ok(ran.indexOf('high') < ran.indexOf('low'))
    assert.equal((await queue.getMetrics('completed')).meta.count, 4)
  })
  await step('flows', async () => {
    const child = { name: 'child', queueName: 'mail', data: { n: 1 } }
    const { job } = await flows.add({ ...child, name: 'parent', children: [child] })
    assert.deepEqual(await result(job), [{ n: 1 }])
    assert.equal((await queue.getDependencies(job.id, 'processed', 0, -1)).items.length, 1)
  })
  await step('pause and deduplication', async () => {
    await queue.pause()
    const add = () => queue.add('single', 1, { deduplication: { id: 'one' } })
    const job = await add()
    assert.equal((await add()).id, job.id)
    await queue.resume()
    assert.equal(await result(job), 1)
  })
  await step('job schedulers', async () => {
    await queue.upsertJobScheduler('tick', { every: 200, limit: 3 })
    while (runs('tick') < 3) await sleep(100)
    assert.ok(await queue.removeJobScheduler('tick'))
  })
  await step('getWorkers', async () => assert.equal(await queue.getWorkersCount(), 1))
  await worker.close()
  await step('stalled jobs', async () => {
    const orphans = new Queue('orphans', options)
    await orphans.add('orphan', 1)
    const dead = new Worker('orphans', null, { ...options, lockDuration: 100 })
    assert.ok(await dead.getNextJob('token'))
    const heir = new Worker('orphans', handle, { ...options, stalledInterval: 200 })
    await once(heir, 'completed')
    await Promise.all([dead, heir, orphans].map(each => each.close()))
  })
  await step('clean and obliterate', async () => {
    assert.equal((await queue.clean(0, 2, 'completed')).length, 2)
    await queue.obliterate()
    assert.equal(await queue.getJobCountByTypes(), 0)
  })
  await Promise.all([events, flows, queue].map(each => each.close()))
}

main()
