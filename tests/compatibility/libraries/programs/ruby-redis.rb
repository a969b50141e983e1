# redis-rb: strings, hashes and command batches.
require 'json'
require 'net/http'
require 'redis'

class Wrong < StandardError
end

def say(*words)
  puts words.map { |word| word.to_s.gsub(/\s+/, ' ') }.join("\t")
end

def step(name)
  yield
  say 'works', name, ''
rescue Wrong => error
  say 'wrong', name, error.message
rescue StandardError => error
  say 'refused', name, "#{error.class}: #{error.message}"
end

def expect(found, wanted)
  raise Wrong, "#{found.inspect} is not #{wanted.inspect}" unless found == wanted
end

# The keys of this database, read from another node.
def stored
  JSON.parse(Net::HTTP.get(URI(ENV['STORED'])))['entries'].map { |entry| entry['key'] }
end

say 'version', 'redis', Redis::VERSION
client = Redis.new(port: ENV['REDIS_PORT'].to_i, db: ENV['REDIS_DATABASE'].to_i)

step('strings') do
  expect client.set('pear', 'ripe', ex: 60, nx: true), true
  expect client.set('pear', 'green', nx: true), false
  expect client.mget('pear', 'plum'), ['ripe', nil]
  expect client.incrby('hits', 40), 40
  expect client.scan_each.to_a, %w[hits pear]
  expect stored, %w[hits pear]
end
step('pipelined') do
  expect(client.pipelined { |pipeline| pipeline.set('a', 1); pipeline.incr('a') }, ['OK', 2])
end
step('multi') do
  expect(client.multi { |transaction| transaction.set('a', 7); transaction.incr('a') }, ['OK', 8])
end
step('hset') do
  expect(client.hset('hash', 'field', 'value'), 1)
  expect(client.hgetall('hash'), { 'field' => 'value' })
end
