// Tells the server in which time zone to show times. The offset serves a server that does not know the zone's name.
document.cookie = `swarmpy-zone=${Intl.DateTimeFormat().resolvedOptions().timeZone}:${-new Date().getTimezoneOffset()}; path=/; samesite=strict`;
