/* std::random_device in libstdc++.a calls arc4random if it was built with glibc 2.36 or newer. RHEL 9 has glibc 2.34.
 * Like glibc's function, this function asks the kernel each time, and ends the process if it gets no randomness.
 */
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

__attribute__((visibility("hidden"))) uint32_t arc4random(void) {
    uint32_t value;
    if (getentropy(&value, sizeof value) != 0) {
        abort();
    }
    return value;
}
