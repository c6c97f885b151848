# In the directory of an unpacked release:
#   docker build -t ottla .
#   docker run -p 9092:9092 -v ottla:/var/lib/ottla ottla
# The image takes the KAFKA_* variables and CLUSTER_ID of Apache Kafka's image (docs/operations.md).
FROM scratch
COPY bin/ottla /bin/ottla
COPY config/container.properties /etc/ottla/server.properties
ENV OTTLA_VOLUME=/var/lib/ottla
VOLUME /var/lib/ottla
EXPOSE 9092
ENTRYPOINT ["/bin/ottla"]
CMD ["server", "--from-env", "/etc/ottla/server.properties"]
