// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/tls/tls_network.hpp"

#include <fmt/format.h>
#include <openssl/err.h>
#include <openssl/ssl.h>

#include <algorithm>
#include <cerrno>
#include <utility>

#include "base/assert.hpp"

namespace lockstep::io {

namespace {

/// Of a send that is encrypted at once; the network holds no more of it.
constexpr std::size_t part_bytes = 256U << 10U;
constexpr std::size_t record_bytes = SSL3_RT_MAX_PLAIN_LENGTH;
/// After which other keys are used: a fraction of what AES-GCM bears (RFC 8446, 5.5), and a gigabyte at most.
constexpr std::uint32_t records_per_key = 1U << 16U;

/// A fatal alert, protocol_version, as it stands in RFC 8446: what who talks without TLS is answered, so that it can
/// tell why it is not understood.
constexpr unsigned char not_tls_alert[] = {0x15, 3, 3, 0, 2, 2, 70};

constexpr const char* everybody = "either all have a certificate, or none";

bool begins_tls(std::byte first) {
  return first == std::byte{SSL3_RT_HANDSHAKE} || first == std::byte{SSL3_RT_ALERT};
}

/// Why the last call failed, as an operator should read it.
std::string reason(const SSL* ssl) {
  if (const long verdict = SSL_get_verify_result(ssl); verdict != X509_V_OK)
    return fmt::format("its certificate is refused: {}", X509_verify_cert_error_string(verdict));
  const unsigned long error = ERR_peek_error();  // the first is the cause
  const char* const text = ERR_reason_error_string(error);
  const bool is_alert = ERR_GET_LIB(error) == ERR_LIB_SSL && ERR_GET_REASON(error) >= SSL_AD_REASON_OFFSET;
  return fmt::format("{}: {}", is_alert ? "it refuses this node's TLS" : "TLS",
                     text != nullptr ? text : "the connection is broken");
}

}  // namespace

struct TlsNetwork::Session {
  struct Free {
    void operator()(SSL* connection) const { SSL_free(connection); }
  };
  std::unique_ptr<SSL, Free> ssl;
  bool heard = false;           ///< anything at all
  bool handshake_done = false;  ///< it was dialled, and has been sent the beginning of a handshake
  bool left = false;            ///< its owner has closed it
  std::string fault;            ///< why it is being ended here; empty: it is not

  std::span<const std::byte> unsent;  ///< of the owner's send, what is not encrypted yet
  bool owes_sent = false;             ///< the owner waits for `sent`
  std::uint32_t records = 0;          ///< sent so far
  std::vector<std::byte> sealed;      ///< what the network sends, and room
  bool sending = false;               ///< the network has not said `sent`
};

TlsNetwork::TlsNetwork(Network& network, TlsCredentials credentials)
    : network_(network), credentials_(std::move(credentials)) {}

TlsNetwork::~TlsNetwork() = default;

void TlsNetwork::begin(ConnectionId id, bool dials) {
  auto session = std::make_unique<Session>();
  session->ssl.reset(SSL_new(credentials_.context()));
  BIO* const in = BIO_new(BIO_s_mem());
  BIO* const out = BIO_new(BIO_s_mem());
  LOCKSTEP_ASSERT(session->ssl != nullptr && in != nullptr && out != nullptr, "OpenSSL has no memory");
  SSL_set_bio(session->ssl.get(), in, out);  // which owns them
  if (dials)
    SSL_set_connect_state(session->ssl.get());
  else
    SSL_set_accept_state(session->ssl.get());
  sessions_[id] = std::move(session);
}

TlsNetwork::Session* TlsNetwork::find(ConnectionId id) {
  const auto found = sessions_.find(id);
  return found == sessions_.end() || found->second->left ? nullptr : found->second.get();
}

Result<ConnectionId> TlsNetwork::connect(const Endpoint& to) {
  auto id = network_.connect(to);
  if (id) begin(*id, true);
  return id;
}

std::span<const NetworkEvent> TlsNetwork::poll() {
  events_.clear();
  ended_.clear();
  const std::span<const NetworkEvent> arrived = network_.poll();
  // Decrypted, an event's bytes are fewer, but they may complete a record of which the rest came before.
  std::size_t most = 0;
  for (const NetworkEvent& event : arrived)
    if (event.kind == NetworkEventKind::received) most += event.data.size() + record_bytes;
  if (received_.size() < most) received_.resize(most);
  received_bytes_ = 0;
  for (const NetworkEvent& event : arrived) take(event);
  return events_;
}

void TlsNetwork::take(const NetworkEvent& event) {
  if (event.kind == NetworkEventKind::accepted) {
    begin(event.connection, false);
    events_.push_back(event);
    return;
  }
  if (event.kind == NetworkEventKind::closed) return end(event);
  Session* const session = find(event.connection);
  if (session == nullptr) return;  // a NetworkSplit may have had it before the owner closed the connection
  if (event.kind == NetworkEventKind::sent) return finish_send(event.connection, *session);
  if (event.kind == NetworkEventKind::received) return decrypt(event.connection, *session, event.data);
  events_.push_back(event);
  session->handshake_done = true;
  SSL_do_handshake(session->ssl.get());
  push(event.connection, *session);
}

void TlsNetwork::decrypt(ConnectionId id, Session& session, std::span<const std::byte> bytes) {
  if (!session.fault.empty()) return;
  SSL* const ssl = session.ssl.get();
  if (!std::exchange(session.heard, true) && !begins_tls(bytes.front())) {
    BIO_write(SSL_get_wbio(ssl), not_tls_alert, sizeof not_tls_alert);
    return fail(id, session, fmt::format("it talks without TLS, and this node with it: {}", everybody));
  }
  BIO_write(SSL_get_rbio(ssl), bytes.data(), static_cast<int>(bytes.size()));
  ERR_clear_error();
  std::byte* const into = received_.data() + received_bytes_;
  const std::size_t room = bytes.size() + record_bytes;
  std::size_t got = 0;
  int result = 0;
  while ((result = SSL_read(ssl, into + got, static_cast<int>(room - got))) > 0)
    got += static_cast<std::size_t>(result);
  const int state = SSL_get_error(ssl, result);
  if (got != 0) events_.push_back({.kind = NetworkEventKind::received, .connection = id, .data = {into, got}});
  received_bytes_ += got;
  if (state == SSL_ERROR_WANT_READ) return push(id, session);
  if (state == SSL_ERROR_ZERO_RETURN) return network_.close(id);
  fail(id, session, reason(ssl));
}

void TlsNetwork::send(ConnectionId id, std::span<const std::byte> bytes) {
  Session* const session = find(id);
  if (session == nullptr) return;
  LOCKSTEP_ASSERT(!session->owes_sent && !bytes.empty(), "one send at a time per connection, and of something");
  session->owes_sent = true;
  session->unsent = bytes;
  push(id, *session);
}

void TlsNetwork::close(ConnectionId id) {
  if (Session* const session = find(id); session != nullptr) session->left = true;
  network_.close(id);
}

void TlsNetwork::push(ConnectionId id, Session& session) {
  if (session.sending) return;
  SSL* const ssl = session.ssl.get();
  BIO* const out = SSL_get_wbio(ssl);
  while (session.fault.empty() && !session.unsent.empty() && SSL_is_init_finished(ssl) != 0 &&
         BIO_ctrl_pending(out) < part_bytes) {
    ERR_clear_error();
    const int put =
        SSL_write(ssl, session.unsent.data(), static_cast<int>(std::min(session.unsent.size(), record_bytes)));
    if (put <= 0) return fail(id, session, reason(ssl));
    session.unsent = session.unsent.subspan(static_cast<std::size_t>(put));
    if (++session.records % records_per_key == 0) {
      SSL_key_update(ssl, SSL_KEY_UPDATE_NOT_REQUESTED);
      SSL_do_handshake(ssl);  // says so to the other side
    }
  }
  const std::size_t bytes = BIO_ctrl_pending(out);
  if (bytes == 0) return;
  if (session.sealed.size() < bytes) session.sealed.resize(bytes);
  BIO_read(out, session.sealed.data(), static_cast<int>(bytes));
  session.sending = true;
  network_.send(id, std::span(session.sealed).first(bytes));
}

void TlsNetwork::finish_send(ConnectionId id, Session& session) {
  session.sending = false;
  push(id, session);
  if (session.sending) return;
  if (!session.fault.empty()) return network_.close(id);
  if (!session.owes_sent || !session.unsent.empty()) return;
  session.owes_sent = false;
  events_.push_back({.kind = NetworkEventKind::sent, .connection = id});
}

/// OpenSSL, or who calls this, has left an alert to be sent: it goes first, if nothing is on its way.
void TlsNetwork::fail(ConnectionId id, Session& session, std::string why) {
  session.fault = std::move(why);
  push(id, session);
  if (!session.sending) network_.close(id);
}

void TlsNetwork::end(const NetworkEvent& event) {
  const auto found = sessions_.find(event.connection);
  LOCKSTEP_ASSERT(found != sessions_.end(), "an end of a connection that was never announced");
  Session& session = *found->second;
  if (session.fault.empty() && !session.left && session.handshake_done && !session.heard)
    session.fault =
        fmt::format("it ended the connection at the first word of TLS: perhaps it talks without; {}", everybody);
  NetworkEvent& told = events_.emplace_back(event);
  if (!session.fault.empty()) {
    told.error = EPROTO;
    told.data = std::as_bytes(std::span(session.fault));
  }
  ended_.push_back(std::move(found->second));
  sessions_.erase(found);
}

}  // namespace lockstep::io
