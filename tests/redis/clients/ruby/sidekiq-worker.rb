# Sidekiq: a real worker, with plain jobs, a later job and a retry. ../cluster explains the rounds.

require "securerandom"
require "sidekiq"
require "sidekiq/api"

Redis.silence_deprecations = true
Sidekiq.logger.level = Logger::WARN
Sidekiq.redis = {reconnect_attempts: 600, reconnect_delay: 0.05, reconnect_delay_max: 0.05}
Sidekiq.options[:poll_interval_average] = 0.1

# Adds its number to a list. A negative one fails the first time.
class Note
  include Sidekiq::Worker

  def perform(list, number)
    Sidekiq.redis do |redis|
      raise "on purpose" if number < 0 && redis.incr("#{list}:tries") == 1
      redis.rpush(list, number)
    end
  end
end

def wait_until(what, is_calm)
  deadline = Time.now + 30
  loop do
    begin
      return if yield
    rescue Redis::BaseError => error
      raise if is_calm
      warn error.message
    end
    abort "not within 30 s: #{what}" if Time.now > deadline
    sleep 0.02
  end
end

def run_round(queue, is_calm)
  list, numbers = SecureRandom.uuid, [*(is_calm ? -1 : 1)..20]
  numbers.each do |number|
    wait_until("a job is added", is_calm) { Note.set(queue: queue).perform_in(number == 0 ? 0.2 : 0, list, number) }
  end
  noted = []
  wait_until("all jobs have run", is_calm) do
    # A retry would wait for 15 s or more.
    Sidekiq::RetrySet.new.retry_all
    noted = Sidekiq.redis { |redis| redis.lrange(list, 0, -1) }.map(&:to_i).sort
    noted.uniq == numbers
  end
  if is_calm
    abort "a job ran twice: #{noted}" if noted != numbers
    wait_until("the worker is listed", true) { Sidekiq::ProcessSet.new.any? { |process| process["queues"] == [queue] } }
  end
  puts "round done"
  $stdout.flush
end

unless Sidekiq.server?
  queue = SecureRandom.uuid
  environment = {"REDIS_URL" => ENV["WORKER_URL"] || ENV["REDIS_URL"]}
  worker = spawn(environment, "sidekiq", "-r", File.expand_path(__FILE__), "-q", queue, "-c", "2", in: File::NULL, out: :err)
  at_exit { Process.kill("KILL", worker) }
  run_round(queue, true)
  $stdin.each_line(chomp: true) { |line| run_round(queue, line == "calm") }
end
