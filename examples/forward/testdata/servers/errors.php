<?php
// A handler that fails in the way that the message names, and echoes any other message.
ini_set('display_errors', '1');
$message = file_get_contents('php://input');
switch ($message) {
    case 'exception':
        throw new Exception('the password is secret');
    case 'exception as text':
        ini_set('html_errors', '0');
        throw new Exception('the password is secret');
    case 'exception after output':
        echo str_repeat('x', 100000);
        flush();
        throw new Exception('the password is secret');
    case 'memory':
        ini_set('memory_limit', '4M');
        echo str_repeat('x', 10 << 20);
        break;
    case 'syntax':
        eval('f(;');
        break;
    case 'warning':
        echo $undefined;
}
echo $message;
