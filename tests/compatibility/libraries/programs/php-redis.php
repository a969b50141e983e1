<?php
// phpredis: strings, hashes, and sessions that are locked during a request.
require 'steps.php';

begin('php-redis', phpversion('redis'));

function connect(): Redis
{
    $client = new Redis();
    $client->connect('127.0.0.1', PORT, 0, null, 0, 5);
    $client->select(DATABASE);
    return $client;
}

$client = connect();

step('strings', function () use ($client) {
    expect($client->set('pear', 'ripe', ['nx', 'ex' => 60]) === true, 'set');
    expect($client->set('pear', 'green', ['nx']) === false, 'set nx');
    expect($client->mget(['pear', 'plum']) === ['ripe', false], 'mget');
    expect($client->incrBy('hits', 40) === 40, 'incrBy');
    expect(stored() === ['hits', 'pear'], 'stored');
});
step('pipeline', function () use ($client) {
    expect($client->pipeline()->set('a', 1)->incr('a')->exec() === [true, 2], 'pipeline');
});
step('sessions', function () {
    ini_set('session.save_handler', 'redis');
    ini_set('session.save_path', 'tcp://127.0.0.1:' . PORT . '?database=' . DATABASE);
    ini_set('session.use_cookies', '0');
    ini_set('session.cache_limiter', '');
    ini_set('redis.session.locking_enabled', '1');
    foreach ([null, 'ada'] as $known) {
        session_id('visitor');
        expect(session_start(), 'session_start');
        expect(($_SESSION['name'] ?? null) === $known, 'the session was forgotten');
        $_SESSION['name'] = 'ada';
        expect(preg_grep('/LOCK/', stored()) != [], 'the session was not locked');
        expect(session_write_close(), 'session_write_close');
        expect(preg_grep('/LOCK/', stored()) == [], 'the lock was not given back');
    }
    session_start();
    session_destroy();
    expect(preg_grep('/visitor/', stored()) == [], 'the session was not deleted');
});
step('multi', function () use ($client) {
    expect($client->multi()->set('a', 7)->incr('a')->exec() === [true, 8], 'multi');
});
step('hSet', function () use ($client) {
    expect($client->hSet('hash', 'field', 'value') === 1, 'hSet');
    expect($client->hGetAll('hash') === ['field' => 'value'], 'hGetAll');
});
