#!/bin/sh
# Functions for the scripts in this directory. BusyBox's httpd runs NAME.sh for the path /cgi-bin/NAME.
# A request with a query writes the query as a record. A request without a query lists the records.
record=${QUERY_STRING:-}

request() { # HOST/PATH [TIMEOUT]
  timeout "${2:-3}" wget -qO- "http://$1" 2>/dev/null
}

# Writes or lists the records of this container. Each record is a file, so a retry creates no duplicate.
store() {
  if [ -n "$record" ]; then touch "/records/$record"; else ls /records; fi
}

# Answers with the output of a command, or with an error if the command fails.
reply() { # COMMAND...
  if body=$("$@"); then status='200 OK'; else status='503 Service Unavailable'; fi
  printf 'HTTP/1.0 %s\r\n\r\n%s\n' "$status" "$body"
}
