// Restricts the static binaries to glibc's built-in NSS services. /etc/nsswitch.conf may list
// plugins such as `mdns4_minimal` or `systemd`. glibc would load them together with the
// system's C library, which crashes if the versions differ.
#include <nss.h>

__attribute__((constructor)) static void use_built_in_sources(void) {
    __nss_configure_lookup("hosts", "files dns");
    __nss_configure_lookup("passwd", "files");
}
