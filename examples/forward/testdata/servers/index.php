<?php
// A handler that sleeps, and then logs the message's number, key and time.
$number = file_get_contents('php://input');
usleep((int) (getenv('WORK_SECONDS') * 1e6));
$time = microtime(true);
file_put_contents(__DIR__ . '/finished.log', "$number {$_SERVER['HTTP_MARSHAL_KEY']} $time\n", FILE_APPEND);
echo 'ok';
