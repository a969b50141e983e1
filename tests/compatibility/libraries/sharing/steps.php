<?php
// Helpers for the PHP programs, which report each step as works, refused or wrong. See steps.py.
define('PORT', (int) getenv('REDIS_PORT'));
define('DATABASE', (int) getenv('REDIS_DATABASE'));

class Wrong extends Exception
{
}

// Warnings are errors: users may see them only in a log.
set_error_handler(function (int $level, string $text) {
    throw new ErrorException($text);
});

// Avoid echo, because a session must start before any page output.
function say(string ...$words): void
{
    fwrite(STDOUT, implode("\t", preg_replace('/\s+/', ' ', $words)) . "\n");
}

function begin(string $package, string $version): void
{
    say('version', $package, $version);
}

function expect(bool $right, string $text): void
{
    if (!$right) {
        throw new Wrong($text);
    }
}

function step(string $name, callable $act): void
{
    try {
        $act();
        say('works', $name, '');
    } catch (Wrong $error) {
        say('wrong', $name, $error->getMessage());
    } catch (Throwable $error) {
        say('refused', $name, get_class($error) . ': ' . $error->getMessage());
    }
}

// Return the keys of this database, read from another node.
function stored(): array
{
    return array_column(json_decode(file_get_contents(getenv('STORED')), true)['entries'], 'key');
}
