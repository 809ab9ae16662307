# A Rack handler that sleeps, and then logs the message's number, key and time.
# Unless RATE_LIMIT is 0, it admits only so many requests in each second.
limit = Integer(ENV.fetch('RATE_LIMIT'))
requests = Hash.new(0)
counting = Mutex.new

run lambda { |request|
  next [405, { 'content-length' => '0' }, []] unless request['REQUEST_METHOD'] == 'POST'

  number = request['rack.input'].read
  if limit.positive? && counting.synchronize { requests[Time.now.to_i] += 1 } > limit
    next [429, { 'content-length' => '0' }, []]
  end

  sleep Float(ENV.fetch('WORK_SECONDS'))
  File.write('finished.log', "#{number} #{request['HTTP_MARSHAL_KEY']} #{Time.now.to_f}\n", mode: 'a')
  [200, { 'content-length' => '2' }, ['ok']]
}
