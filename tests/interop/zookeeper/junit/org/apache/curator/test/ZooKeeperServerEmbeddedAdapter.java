package org.apache.curator.test;

import holdfast.interop.ServerProcess;
import java.util.Properties;

/** Shadows the class with which Curator's tests embed a server, and starts a process instead. */
public final class ZooKeeperServerEmbeddedAdapter implements ZooKeeperMainFace {
  private volatile ServerProcess server;
  private volatile int port;

  @Override
  public void start(QuorumPeerConfigBuilder builder) {
    try {
      Properties entries = builder.buildProperties();
      int requested = Integer.parseInt(entries.getProperty("clientPort"));
      port = requested == 0 ? InstanceSpec.getRandomPort() : requested;
      entries.put("clientPort", Integer.toString(port));
      server = ServerProcess.start(entries);
    } catch (Exception cause) {
      throw new FailedServerStartException(cause);
    }
  }

  @Override
  public int getClientPort() {
    return port;
  }

  @Override
  public void kill() {
    if (server != null) {
      server.kill();
    }
  }

  @Override
  public void close() {
    if (server != null) {
      server.stop();
    }
  }
}
