// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Adds TLS to another Network. `accepted` and `connected` are reported before the handshake. No application data is
/// sent or received until the peer's certificate is verified.
///
/// * There is no handshake timeout. The caller must close silent connections.
/// * A TLS failure is reported as `closed`, with a message in `data`.
/// * No close_notify is sent. The caller's protocol must detect truncation.
/// * Sends are encrypted one chunk at a time to bound memory use.
/// * Pausing a connection during the handshake also blocks its sends.
///
/// Use only on the thread that owns the underlying network.

#include <cstddef>
#include <memory>
#include <string>
#include <unordered_map>
#include <vector>

#include "runtime/io/network.hpp"
#include "runtime/io/tls/tls_credentials.hpp"

namespace lockstep::io {

class TlsNetwork final : public Network {
 public:
  /// `network` must outlive this object and have no other users.
  TlsNetwork(Network& network, TlsCredentials credentials);
  ~TlsNetwork() override;
  TlsNetwork(const TlsNetwork&) = delete;
  TlsNetwork& operator=(const TlsNetwork&) = delete;

  Result<Endpoint> listen(const Endpoint& at) override { return network_.listen(at); }
  Result<ConnectionId> connect(const Endpoint& to) override;
  void stop_listening() override { network_.stop_listening(); }
  std::span<const NetworkEvent> poll() override;
  void send(ConnectionId id, std::span<const std::byte> bytes) override;
  void pause(ConnectionId id) override { network_.pause(id); }
  void resume(ConnectionId id) override { network_.resume(id); }
  Endpoints endpoints(ConnectionId id) override { return network_.endpoints(id); }
  void close(ConnectionId id) override;

 private:
  struct Session;

  void begin(ConnectionId id, bool dials);
  /// Returns null if the connection is unknown or close() was called.
  [[nodiscard]] Session* find(ConnectionId id);
  void take(const NetworkEvent& event);
  /// Decrypts `bytes`, queues a `received` event and sends any handshake response.
  void decrypt(ConnectionId id, Session& session, std::span<const std::byte> bytes);
  /// Encrypts and sends the next chunk, unless a send is in flight.
  void push(ConnectionId id, Session& session);
  void finish_send(ConnectionId id, Session& session);
  void fail(ConnectionId id, Session& session, std::string why);
  void end(const NetworkEvent& event);

  Network& network_;
  TlsCredentials credentials_;
  std::unordered_map<ConnectionId, std::unique_ptr<Session>> sessions_;
  std::vector<std::unique_ptr<Session>> ended_;  ///< Closed sessions, kept until the next poll() for their error text.
  std::vector<NetworkEvent> events_;
  std::vector<std::byte> received_;  ///< Plaintext for the events of the last poll().
  std::size_t received_bytes_ = 0;
};

}  // namespace lockstep::io
