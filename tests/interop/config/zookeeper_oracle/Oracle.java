import java.lang.reflect.Method;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.security.KeyStore;
import java.util.Collections;
import java.util.Map;
import java.util.Properties;
import java.util.StringJoiner;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.NameCallback;
import javax.security.auth.callback.PasswordCallback;
import javax.security.auth.login.AppConfigurationEntry;
import javax.security.auth.login.Configuration;
import org.apache.zookeeper.common.ClientX509Util;
import org.apache.zookeeper.common.QuorumX509Util;
import org.apache.zookeeper.common.X509Util;
import org.apache.zookeeper.common.ZKConfig;
import org.apache.zookeeper.server.AuthenticationHelper;
import org.apache.zookeeper.server.NettyServerCnxnFactory;
import org.apache.zookeeper.server.ServerCnxnFactory;
import org.apache.zookeeper.server.ZooKeeperServer;
import org.apache.zookeeper.server.auth.DigestAuthenticationProvider;
import org.apache.zookeeper.server.auth.ProviderRegistry;
import org.apache.zookeeper.server.auth.SaslServerCallbackHandler;
import org.apache.zookeeper.server.quorum.QuorumPeer.QuorumServer;
import org.apache.zookeeper.server.quorum.QuorumPeerConfig;

/**
 * Reports what ZooKeeper's own classes make of configurations.
 *
 * <p>Each input line has the path of a zoo.cfg and the system properties as NAME=VALUE, all
 * URL-encoded and separated by spaces. Each output line is a query string, which has the field
 * "error" if no server would run.
 */
public final class Oracle extends QuorumPeerConfig {
  private final StringJoiner fields = new StringJoiner("&");

  private Oracle() {}

  static void main() {
    Properties initial = System.getProperties();
    for (String line; (line = IO.readln()) != null; ) {
      String[] words = line.split(" ");
      System.setProperties((Properties) initial.clone());
      for (int at = 1; at < words.length; at++) {
        String[] property = URLDecoder.decode(words[at], StandardCharsets.UTF_8).split("=", 2);
        System.setProperty(property[0], property.length == 2 ? property[1] : "");
      }
      setStandaloneEnabled(true);
      setReconfigEnabled(false);
      ProviderRegistry.reset();
      Configuration.setConfiguration(null);
      Oracle oracle = new Oracle();
      try {
        oracle.parse(URLDecoder.decode(words[0], StandardCharsets.UTF_8));
        oracle.reportClientPorts();
        oracle.reportEnsemble();
        oracle.reportSasl();
        oracle.reportMetrics();
      } catch (Exception error) {
        oracle.put("error", error + ": " + error.getCause());
      }
      IO.println(oracle.fields);
    }
  }

  private void put(String name, Object value) {
    fields.add(name + "=" + URLEncoder.encode(String.valueOf(value), StandardCharsets.UTF_8));
  }

  /** Fails for an unresolved address, which no server can bind. */
  private void putAddress(String name, InetSocketAddress address) {
    if (address != null) {
      put(name, address.getAddress().getHostAddress() + ":" + address.getPort());
    }
  }

  private void reportClientPorts() throws Exception {
    putAddress("plain", getClientPortAddress());
    putAddress("secure", getSecureClientPortAddress());
    String factory = System.getProperty(ServerCnxnFactory.ZOOKEEPER_SERVER_CNXN_FACTORY);
    boolean hasNetty = factory != null && Class.forName(factory) == NettyServerCnxnFactory.class;
    boolean isSecure = getSecureClientPortAddress() != null;
    if (isSecure ? !hasNetty : getClientPortAddress() == null) {
      throw new ConfigException("the server has no client port, or TLS without Netty");
    }
    boolean isUnified = hasNetty && Boolean.getBoolean(NettyServerCnxnFactory.PORT_UNIFICATION_KEY);
    put("client.unified", isUnified);
    if (isSecure || isUnified) {
      reportTls("client", new ClientX509Util());
    }
    // The server loads its providers before port unification registers this one.
    ProviderRegistry.initialize();
    put("client.lacksProvider", ProviderRegistry.getProvider("x509") == null);
    put("ipv4Only", Boolean.getBoolean("java.net.preferIPv4Stack"));
    put("timeouts", getMinSessionTimeout());
    put("timeouts", getMaxSessionTimeout());
  }

  private void reportEnsemble() throws Exception {
    if (!isDistributed()) {
      return;
    }
    put("id", getServerId());
    put("role", getPeerType());
    for (QuorumServer voter : getQuorumVerifier().getVotingMembers().values()) {
      put("voters", voter.id);
    }
    QuorumServer own = getServers().get(getServerId());
    boolean isOnAll = getQuorumListenOnAllIPs();
    for (InetSocketAddress address :
        isOnAll ? own.addr.getWildcardAddresses() : own.addr.getAllAddresses()) {
      putAddress("quorum", address);
    }
    for (InetSocketAddress address :
        isOnAll ? own.electionAddr.getWildcardAddresses() : own.electionAddr.getAllAddresses()) {
      putAddress("election", address);
    }
    put("peer.sasl", quorumEnableSasl);
    put("peer.saslRequired", quorumServerRequireSasl);
    put("peer.unified", shouldUsePortUnification());
    if (isSslQuorum() || shouldUsePortUnification()) {
      reportTls("peer", new QuorumX509Util());
    }
  }

  private void reportTls(String side, X509Util names) throws Exception {
    ZKConfig config = new ZKConfig();
    String keys = config.getProperty(names.getSslKeystoreLocationProperty(), "");
    X509Util.loadKeyStore(
        keys,
        config.getProperty(names.getSslKeystorePasswdProperty(), ""),
        config.getProperty(names.getSslKeystoreTypeProperty()));
    put(side + ".keys", keys);
    String trusted = config.getProperty(names.getSslTruststoreLocationProperty(), "");
    if (!trusted.isEmpty()) {
      KeyStore store =
          X509Util.loadTrustStore(
              trusted,
              config.getProperty(names.getSslTruststorePasswdProperty(), ""),
              config.getProperty(names.getSslTruststoreTypeProperty()));
      for (String alias : Collections.list(store.aliases())) {
        put(side + ".authorities", alias.replace("cn=", ""));
      }
    }
    String mode = config.getProperty(names.getSslClientAuthProperty());
    put(side + ".certificates", X509Util.ClientAuth.fromPropertyValue(mode));
    put(side + ".crl", config.getBoolean(names.getSslCrlEnabledProperty()));
    put(side + ".ocsp", config.getBoolean(names.getSslOcspEnabledProperty()));
  }

  private void reportSasl() throws Exception {
    AuthenticationHelper helper = new AuthenticationHelper();
    put("enforced", helper.isEnforceAuthEnabled());
    put("digest", DigestAuthenticationProvider.isEnabled());
    if (System.getProperty("java.security.auth.login.config") == null) {
      return;
    }
    String section = System.getProperty("zookeeper.sasl.serverconfig", "Server");
    AppConfigurationEntry[] modules =
        Configuration.getConfiguration().getAppConfigurationEntry(section);
    if (modules == null) {
      return;
    }
    Method credentials =
        ServerCnxnFactory.class.getDeclaredMethod(
            "getDigestMd5Credentials", AppConfigurationEntry[].class);
    Method isSuperuser = ZooKeeperServer.class.getDeclaredMethod("isSaslSuperUser", String.class);
    credentials.setAccessible(true);
    isSuperuser.setAccessible(true);
    @SuppressWarnings("unchecked")
    Map<String, String> users = (Map<String, String>) credentials.invoke(null, (Object) modules);
    for (String user : users.keySet()) {
      PasswordCallback password = new PasswordCallback("password", false);
      new SaslServerCallbackHandler(users)
          .handle(new Callback[] {new NameCallback("name", user), password});
      put("users", user + ":" + new String(password.getPassword()));
      if ((Boolean) isSuperuser.invoke(null, user)) {
        put("superusers", user);
      }
    }
  }

  /** The provider has no accessors, so this repeats its defaults. Running servers verify them. */
  private void reportMetrics() throws Exception {
    if (getMetricsProviderClassName().contains("Prometheus")) {
      Properties settings = getMetricsProviderConfiguration();
      InetAddress host = InetAddress.getByName(settings.getProperty("httpHost", "0.0.0.0"));
      int port = Integer.parseInt(settings.getProperty("httpPort", "7000"));
      putAddress("metrics", new InetSocketAddress(host, port));
    }
  }
}
