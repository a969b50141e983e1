# Redis.pm: strings, hashes and command batches.
use strict;
use warnings;
use HTTP::Tiny;
use JSON::PP;
use Redis;

sub say_all { print join("\t", map { s/\s+/ /gr } @_), "\n" }

sub step {
    my ($name, $act) = @_;
    return say_all('works', $name, '') if eval { $act->(); 1 };
    say_all(ref $@ ? ('wrong', $name, $@->{wrong}) : ('refused', $name, $@));
}

sub expect {
    my ($found, $wanted) = map { JSON::PP->new->canonical->allow_nonref->encode($_) } @_;
    die { wrong => "$found is not $wanted" } if $found ne $wanted;
}

# The keys of this database, read from another node.
sub stored { [map { $_->{key} } @{ decode_json(HTTP::Tiny->new->get($ENV{STORED})->{content})->{entries} }] }

$| = 1;
say_all('version', 'Redis', $Redis::VERSION);
my $client = Redis->new(server => "127.0.0.1:$ENV{REDIS_PORT}");
$client->select($ENV{REDIS_DATABASE});

step('strings', sub {
    expect($client->set('pear', 'ripe', 'EX', 60), 'OK');
    expect([$client->mget('pear', 'plum')], ['ripe', undef]);
    expect(stored(), ['pear']);
});
step('pipeline', sub {
    my @replies;
    $client->set('a', 1, sub { push @replies, $_[0] });
    $client->incr('a', sub { push @replies, $_[0] });
    $client->wait_all_responses;
    expect("@replies", 'OK 2');
});
step('multi', sub {
    $client->multi;
    $client->set('a', 7);
    $client->incr('a');
    expect(join(' ', $client->exec), 'OK 8');
});
step('hset', sub {
    expect(0 + $client->hset('hash', 'field', 'value'), 1);
    expect(join(' ', $client->hgetall('hash')), 'field value');
});
