# One image for the balancers, the web service and the database.
FROM debian:trixie-slim
ARG PACKAGES="haproxy patroni postgresql-17 python3-consul python3-psycopg"
RUN apt-get update && apt-get install -y --no-install-recommends $PACKAGES && rm -rf /var/lib/apt/lists/*
RUN install -d -o postgres /data
WORKDIR /shop
COPY balancer.cfg front.cfg patroni.yml postgresql.conf web.py ./
ENV PATRONICTL_CONFIG_FILE=/shop/patroni.yml
USER nobody
