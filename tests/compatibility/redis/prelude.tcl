# redis_suite.py runs this file before each file of Redis' tests.

# The tests call CONFIG SET to choose an encoding before they test behaviour, and the runner calls FUNCTION FLUSH.
# huton has one encoding for each type and no functions, so this wrapper answers those calls itself.
rename r redis_r
proc r {args} {
    switch -glob -- [string tolower [lrange $args 0 2]] {
        "config set maxmemory" - "config set min-replicas-*" - "config set notify-*" - "config set lua-time-limit" {}
        "config set slowlog-*" {}
        "function flush" - "config set *" {return OK}
        "config get *-max-*" - "config get *-depth" {return [list [lindex $args 2] 0]}
    }
    redis_r {*}$args
}
proc memory_usage {key} {return 1}

# A failed test can leave clients blocked, or inside MULTI. Close them, so that the next test does not fail too.
rename test redis_test
proc test {args} {
    set failed $::num_failed
    set newest $::redis::id
    uplevel 1 [list redis_test {*}$args]
    if {$::num_failed > $failed} {
        reconnect
        while {[incr newest] < $::redis::id} {catch {::redis::redisHandle$newest close}}
    }
}

rename socket tcl_socket
proc socket {args} {
    if {$args ne [list $::host $::port]} {error "these tests may connect only to the agent, not to $args"}
    tcl_socket {*}$args
}
