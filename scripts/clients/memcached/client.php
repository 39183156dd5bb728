<?php
// php-memcached in both protocols, and PHP sessions. Usage: client.php HOST:PORT [USER PASSWORD]

[, $server, $user, $password] = $argv + [2 => null, 3 => null];
[$host, $port] = explode(':', $server);
set_error_handler(fn ($level, $message) => throw new Exception($message));

function check(mixed $expected, mixed $found): void
{
    if ($expected !== $found) {
        throw new Exception('expected ' . json_encode($expected) . ', found ' . json_encode($found));
    }
}

// SASL needs the binary protocol.
foreach ($user ? [true] : [false, true] as $binary) {
    $client = new Memcached();
    $client->setOption(Memcached::OPT_BINARY_PROTOCOL, $binary);
    if ($user) {
        $client->setSaslAuthData($user, $password);
    }
    $client->addServer($host, (int) $port);
    check(true, $client->flush());
    $values = ['number' => 7, 'list' => [1.5, null], 'compressed' => str_repeat('ab', 50000)];
    check(true, $client->setMulti($values, 100));
    check($values, $client->getMulti([...array_keys($values), 'none']));
    check([false, Memcached::RES_NOTFOUND], [$client->get('none'), $client->getResultCode()]);
    check([false, false], [$client->add('number', 1), $client->replace('none', 1)]);
    $token = $client->get('number', null, Memcached::GET_EXTENDED)['cas'];
    check([true, false], [$client->cas($token, 'number', 8), $client->cas($token, 'number', 9)]);
    check([10, 0], [$client->increment('number', 2), $client->decrement('number', 20)]);
    check([true, false], [$client->touch('list', 100), $client->touch('none', 100)]);
    check([true, false], [$client->delete('list'), $client->get('list')]);
    check(true, $client->getStats()[$server]['cas_badval'] > 0);
}

ini_set('session.save_handler', 'memcached');
ini_set('session.save_path', $server);
if ($user) {
    ini_set('memcached.sess_sasl_username', $user);
    ini_set('memcached.sess_sasl_password', $password);
}
session_id('visitor');
session_start();
$_SESSION['cart'] = ['tea' => 2];
session_write_close();
// An unchanged session is only touched when it is closed.
foreach (['session_write_close', 'session_destroy'] as $end) {
    $_SESSION = [];
    session_start();
    check(['cart' => ['tea' => 2]], $_SESSION);
    check(true, $end());
}
session_id('visitor');
session_start();
check([], $_SESSION);
