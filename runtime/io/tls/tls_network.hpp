// SPDX-License-Identifier: Apache-2.0
#pragma once

/// TlsNetwork: a Network whose connections are encrypted, over one whose are not. Its owner need not know: what it is
/// told, and when, is what the network below tells. A connection is announced as soon as it is there; the first send
/// waits until the other side has shown a certificate that the authority signed, and nothing is received before that.
///
///     owner   send ──▶ records ──▶ send   network
///             received ◀── records ◀── received
///
/// A handshake takes no longer than its owner waits for a first word: closing a connection that says nothing is the
/// owner's business with and without TLS. What ends a connection here is told in words with `closed`. A connection ends
/// without a word to the other side (no close_notify): what is cut off is for the owner's protocol to notice.
///
/// A connection's memory is bounded: a send is encrypted a part at a time, the next when the network has the last one.
/// Paused before its handshake is over, a connection does not send either. One thread, the one that owns `network`.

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
  /// `network` outlives it, and is used by nobody else.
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
  void close(ConnectionId id) override;

 private:
  struct Session;

  void begin(ConnectionId id, bool dials);
  /// Null when the connection is dead, as far as its owner knows.
  [[nodiscard]] Session* find(ConnectionId id);
  void take(const NetworkEvent& event);
  /// Takes what came; hands on what it says, and answers it.
  void decrypt(ConnectionId id, Session& session, std::span<const std::byte> bytes);
  /// Hands the network what is to go next, unless it still has something of this connection's.
  void push(ConnectionId id, Session& session);
  void finish_send(ConnectionId id, Session& session);
  void fail(ConnectionId id, Session& session, std::string why);
  void end(const NetworkEvent& event);

  Network& network_;
  TlsCredentials credentials_;
  std::unordered_map<ConnectionId, std::unique_ptr<Session>> sessions_;
  std::vector<std::unique_ptr<Session>> ended_;  ///< since the last poll(); what `closed` says lies in them
  std::vector<NetworkEvent> events_;
  std::vector<std::byte> received_;  ///< what the events of the last poll() brought, decrypted
  std::size_t received_bytes_ = 0;
};

}  // namespace lockstep::io
