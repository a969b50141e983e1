// Helpers for the Node.js programs, which report each step as works, refused or wrong. See steps.py.
const assert = require('node:assert/strict')
const fs = require('node:fs')
const path = require('node:path')

const port = Number(process.env.REDIS_PORT)
const database = Number(process.env.REDIS_DATABASE)

function say(...words) {
  fs.writeSync(1, words.map(word => String(word).replace(/\s+/g, ' ')).join('\t') + '\n')
}

// Print the version of the library under test.
function begin(name) {
  const file = path.join(process.env.NODE_PATH.split(':')[0], name, 'package.json')
  say('version', name, JSON.parse(fs.readFileSync(file)).version)
}

async function step(name, act) {
  try {
    await act()
    say('works', name, '')
  } catch (error) {
    say(error instanceof assert.AssertionError ? 'wrong' : 'refused', name, `${error.name}: ${error.message}`)
  }
}

// Return the keys of this database, read from another node.
async function stored() {
  const answer = await fetch(process.env.STORED)
  return (await answer.json()).entries.map(entry => entry.key)
}

// Serve *app* while *act* runs, then close the server.
async function serving(app, act) {
  const server = app.listen(0, '127.0.0.1')
  await new Promise(resolve => server.once('listening', resolve))
  try {
    await act(`http://127.0.0.1:${server.address().port}/`)
  } finally {
    server.close()
    server.closeAllConnections()
  }
}

module.exports = { assert, port, database, url: `redis://127.0.0.1:${port}/${database}`, begin, step, stored, serving }
