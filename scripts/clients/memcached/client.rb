# Dalli and Rails' mem_cache_store in their default modes. Usage: client.rb HOST:PORT [USER PASSWORD]
require 'active_support'
require 'active_support/cache'
require 'dalli'

server, username, password = ARGV
# The timeout allows for a busy test machine.
options = { username: username, password: password, socket_timeout: 10 }.compact
Dalli.logger.level = Logger::ERROR

def check(expected, found)
  raise "expected #{expected.inspect[0, 200]}, found #{found.inspect[0, 200]}" unless expected == found
end

client = Dalli::Client.new(server, options)
client.flush
values = (1..200).to_h { |number| ["key#{number}", { number: number, text: 'ü' * number }] }
client.multi { values.each { |key, value| client.set(key, value, 100) } }
check values, client.get_multi('none', *values.keys)
large = Random.new(1).bytes(900_000)
client.set('large', large)
check large, client.get('large')
check false, client.add('key1', 1)
client.replace('none', 1)
check nil, client.get('none')
token = client.set('token', 1)
check [1, token], client.get_cas('token')
client.cas('token') { |number| number + 1 }
check false, client.set_cas('token', 9, token)
check 2, client.gat('token', 100)
check [true, nil], [client.touch('token', 100), client.touch('none', 100)]
check [nil, 5, 7, 0], [client.incr('count'), client.incr('count', 1, 0, 5), client.incr('count', 2), client.decr('count', 9)]
client.set('raw', 'b', 0, raw: true)
client.append('raw', 'c')
client.prepend('raw', 'a')
check 'abc', client.get('raw')
check [true, nil], [client.delete('raw'), client.get('raw')]
check true, client.stats.values.first['get_hits'].to_i >= 200

cache = ActiveSupport::Cache.lookup_store(:mem_cache_store, server, options)
check [1, 2], cache.fetch('page', expires_in: 60) { [1, 2] }
check [1, 2], cache.fetch('page') { raise 'a miss' }
check false, cache.write('page', 3, unless_exist: true)
cache.write_multi('a' => 1, 'b' => 'two')
check({ 'a' => 1, 'b' => 'two', 'c' => 3 }, cache.fetch_multi('a', 'b', 'c') { 3 })
cache.write('hits', 1, raw: true)
check [3, 2], [cache.increment('hits', 2), cache.decrement('hits')]
cache.delete('a')
check [false, true], [cache.exist?('a'), cache.exist?('b')]
cache.clear
check nil, cache.read('b')
