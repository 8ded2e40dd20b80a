# The part of drill.py by Sidekiq: `sidekiq -r ./sidekiq_jobs.rb`.
require "json"
require "sidekiq"

$stdout.sync = true

def say(kind, text)
  $stdout.write("#{kind} #{text.tr("\n", " ")}\n")
end

class Note
  include Sidekiq::Worker

  def perform(job)
    say("ran", job)
  end
end

def produce(jobs)
  loop do
    job = jobs.pop
    Note.perform_async(job)
    say("sent", job)
  rescue => error
    say("error", "#{error.class}: #{error.message}")
  end
end

drill = JSON.parse(ENV.fetch("DRILL"))
sentinels = drill["nodes"].map { |node| node.split(":") }.map { |host, port| {host: host, port: Integer(port)} }
host, options = drill["sentinel"] ? ["mymaster", {sentinels: sentinels}] : [drill["nodes"].first, {}]
Redis.silence_deprecations = true if defined?(Redis) # of Sidekiq 6
Sidekiq.configure_server do |config|
  config.logger.level = Logger::FATAL
  config.redis = {url: "redis://#{host}/#{drill["db"]}", **options}
  config.error_handlers << proc { |error| say("error", "#{error.class}: #{error.message}") }
  config.on(:startup) do
    jobs = Queue.new
    Thread.new { $stdin.each_line(chomp: true) { |job| jobs << job } }
    3.times { Thread.new { produce(jobs) } }
  end
end
