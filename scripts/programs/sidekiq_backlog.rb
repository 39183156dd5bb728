# Sidekiq's jobs per second with a queue of constant length; see scripts/harness/benchmarks/queues.py. Loaded by `sidekiq --require`.

require "sidekiq"
require "sidekiq/api"

BACKLOG = Integer(ENV.fetch("BACKLOG"))
RUN_SECONDS = Float(ENV.fetch("RUN_SECONDS"))
WARM_UP_SECONDS = 0.3
JOBS_PER_BULK = 1000
FINISHED = Thread::Queue.new

# Sidekiq 6.4 uses calls for which redis-rb 4.8 would print a warning with every job.
Redis.silence_deprecations = true if defined?(Redis) && Redis.respond_to?(:silence_deprecations=)

class Successor
  include Sidekiq::Worker

  def perform
    Successor.perform_async
    FINISHED << true
  end
end

def now = Process.clock_gettime(Process::CLOCK_MONOTONIC)

# An orderly shutdown would wait seconds for the blocked fetches.
def finish(rate)
  puts "#{rate} #{Sidekiq::Queue.new.size}"
  $stdout.flush
  exit!(0)
end

Sidekiq.configure_server do |config|
  config.redis = { url: "redis://127.0.0.1:#{ENV.fetch("PORT")}" }
  config.logger.level = Logger::WARN
  config.error_handlers << proc do |error|
    warn error.full_message
    exit!(1)
  end

  config.on(:startup) do
    missing = BACKLOG + config.options[:concurrency] - Sidekiq::Queue.new.size
    missing.times.each_slice(JOBS_PER_BULK) { |bulk| Sidekiq::Client.push_bulk("class" => Successor, "args" => bulk.map { [] }) }
    finish(0) if RUN_SECONDS.zero?
    Thread.new do
      sleep WARM_UP_SECONDS
      started, before = now, FINISHED.size
      sleep RUN_SECONDS
      finish((FINISHED.size - before) / (now - started))
    end
  end
end
