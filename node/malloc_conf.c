/* jemalloc reads its settings here; MALLOC_CONF in the environment overrides them.
 *
 * background_thread, dirty_decay_ms, muzzy_decay_ms: freed memory returns to the system within five seconds, even if the
 * program is idle. A shorter time costs page faults: under load the spool frees and allocates a log every few seconds.
 * tcache_gc_incr_bytes: threads clean their caches once per megabyte. The default of 64 KB costs 5 % of the instructions.
 * oversize_threshold: all threads take chunks of messages from one arena. Otherwise each arena keeps its own freed chunks.
 */
const char *malloc_conf = "background_thread:true,dirty_decay_ms:5000,muzzy_decay_ms:0,tcache_gc_incr_bytes:1048576,"
                          "oversize_threshold:131072";
