package org.apache.kafka.common.utils;

/** Kafka 4.4 has moved this class, which the client tests of 4.3.1 use. */
public final class LogContext extends org.apache.kafka.common.utils.internals.LogContext {
    public LogContext(String prefix) {
        super(prefix);
    }
}
