# redis-rb through Sentinel, with its default of one retry: writes to the master, or reads from a replica.
require "redis"

$stdout.sync = true
role = ARGV[0].to_sym
password = ENV["PASSWORD"]
sentinels = ENV.fetch("SENTINELS").split(",").map { |it| it.split(":") }.map { |host, port| { host: host, port: port.to_i, password: password } }
client = Redis.new(url: "redis://mymaster", sentinels: sentinels, role: role, password: password,
                   timeout: ENV.fetch("TIMEOUT_SECONDS").to_f, reconnect_attempts: 1)
loop do
  begin
    role == :master ? client.incr("redis-rb") : client.get("redis-rb")
    puts "#{Time.now.to_f} ok"
  rescue Redis::BaseError => e
    puts "#{Time.now.to_f} #{e.inspect}"
  end
  sleep 0.02
end
