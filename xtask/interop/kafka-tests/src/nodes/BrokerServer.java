package kafka.server;

import java.time.Duration;
import org.apache.kafka.storage.internals.log.LogManager;
import kafka.network.SocketServer;
import kafka.raft.KafkaRaftManager;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.BrokerLifecycleManager;
import org.apache.kafka.server.authorizer.Authorizer;
import ottla.suite.Node;
import ottla.suite.View;
import scala.Option;

/** Replaces Kafka's broker with an Ottla process. */
public class BrokerServer implements KafkaBroker {
    private final Node node;
    private final View view;

    public BrokerServer(SharedServer shared) {
        node = Node.of(shared);
        view = new View(node);
    }

    public void startup() { node.startBroker(); }
    public void shutdown() { node.stopBroker(); }
    public void shutdown(Duration timeout) { node.stopBroker(); }
    public void awaitShutdown() { }
    public boolean isShutdown() { return !node.isBrokerUp(); }
    public BrokerState brokerState() { return isShutdown() ? BrokerState.SHUTTING_DOWN : BrokerState.RUNNING; }
    public KafkaConfig config() { return node.config(); }
    public String clusterId() { return node.shared.clusterId(); }
    public int boundPort(ListenerName listener) { return node.port(listener.value()); }
    public SocketServer socketServer() { return view.socketServer(); }
    public SharedServer sharedServer() { return view.sharedServer(); }
    public KafkaRaftManager<?> raftManager() { return view.raftManager(); }
    public KRaftMetadataCache metadataCache() { return view.metadataCache(); }
    public Option<Plugin<Authorizer>> authorizerPlugin() { return view.authorizerPlugin(); }
    public KafkaApis dataPlaneRequestProcessor() { return view.apis(); }
    public GroupCoordinator groupCoordinator() { return view.groupCoordinator(); }
    public LogManager logManager() { return view.logManager(); }
    public ReplicaManager replicaManager() { return view.replicaManager(); }
    public BrokerLifecycleManager lifecycleManager() { return view.lifecycleManager(); }
    public CredentialProvider credentialProvider() { return view.credentialProvider(); }
    public DelegationTokenCache tokenCache() { return view.tokenCache(); }
}
