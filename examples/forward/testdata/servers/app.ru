# A Rack handler that sleeps, and then logs the message's number, key and time.
run lambda { |request|
  number = request['rack.input'].read
  sleep Float(ENV.fetch('WORK_SECONDS'))
  File.write('finished.log', "#{number} #{request['HTTP_MARSHAL_KEY']} #{Time.now.to_f}\n", mode: 'a')
  [200, { 'content-length' => '2' }, ['ok']]
}
