package kafka.server;

import java.time.Duration;
import org.apache.kafka.storage.internals.log.LogManager;
import kafka.network.SocketServer;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.BrokerLifecycleManager;
import org.apache.kafka.server.authorizer.Authorizer;
import scala.Option;

/** Replaces Kafka's trait. A test that calls any other of its methods needs internals. */
public interface KafkaBroker {
    void startup();
    void shutdown();
    void shutdown(Duration timeout);
    void awaitShutdown();
    boolean isShutdown();
    BrokerState brokerState();
    KafkaConfig config();
    String clusterId();
    int boundPort(ListenerName listener);
    SocketServer socketServer();
    MetadataCache metadataCache();
    Option<Plugin<Authorizer>> authorizerPlugin();
    KafkaApis dataPlaneRequestProcessor();
    GroupCoordinator groupCoordinator();
    LogManager logManager();
    ReplicaManager replicaManager();
    BrokerLifecycleManager lifecycleManager();
    CredentialProvider credentialProvider();
    DelegationTokenCache tokenCache();
}
