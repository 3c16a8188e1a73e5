// SPDX-License-Identifier: Apache-2.0
#include "lockstep/client.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <optional>
#include <tuple>
#include <utility>

#include "base/error.hpp"
#include "clients/cpp/core.hpp"

namespace lockstep {
namespace {

using client::make_error;

/// send() flushes automatically once this many bytes are queued.
constexpr std::size_t flush_bytes = 64 * 1024;

}  // namespace

/// Runs the event loop until `is_done` returns true. Returns false on timeout.
template <class Condition>
bool Client::run_until(std::chrono::milliseconds timeout, const Condition& is_done) {
  if (is_done()) return true;
  const client::Instant deadline = client::deadline_after(std::chrono::steady_clock::now(), timeout);
  for (;;) {
    async_.process();
    while (auto done = async_.next_completion()) arrived_.emplace(done->request, std::move(done->result));
    if (is_done()) return true;
    if (std::chrono::steady_clock::now() >= deadline) return false;
    async_.core().wait(deadline);
  }
}

ClientResult<Client> Client::connect(const ClientOptions& options) {
  // Disable AsyncClient's own timeout, so that a request stays in flight after collect() times out.
  ClientOptions unlimited = options;
  unlimited.request_timeout = std::chrono::milliseconds::max();
  Client created(LOCKSTEP_TRY(AsyncClient::create(unlimited)), options.request_timeout);
  const client::Channel& channel = created.async_.requests().channel();
  const auto limit = std::max(options.connect_timeout, options.request_timeout);
  std::ignore = created.run_until(limit, [&] { return !channel.awaits_first_handshake(); });
  if (channel.handshakes() == 0) return std::unexpected(channel.connect_error());
  return created;
}

Client::Client(Client&&) noexcept = default;
Client& Client::operator=(Client&&) noexcept = default;
Client::~Client() = default;

ClientResult<std::uint64_t> Client::send_encoded(wire::FrameKind kind, const Address& to, std::uint32_t message_type,
                                                 std::span<const std::byte> payload, std::uint8_t flags) {
  return wait_for_room(async_.send_encoded(kind, to, message_type, payload, flags));
}

/// Blocks until the queued request is allowed to be sent, so that the queue of unsent requests stays bounded.
ClientResult<std::uint64_t> Client::wait_for_room(ClientResult<std::uint64_t> queued) {
  if (!queued) return queued;
  const client::Session& session = async_.requests().session();
  if (!run_until(request_timeout_, [&] { return !session.is_held(*queued); })) return give_up(*queued);
  // Ignore a flush error: the request is already queued and is resent on reconnect. Reporting the error would make the
  // caller retry under a new request number and execute it twice.
  if (session.output().size() >= flush_bytes) std::ignore = flush();
  return queued;
}

ClientResult<void> Client::flush() {
  LOCKSTEP_TRY(async_.require_owner());
  const client::RequestChannel& requests = async_.requests();
  if (!run_until(request_timeout_, [&] { return requests.is_flushed(); })) return timed_out();
  if (!requests.channel().has_failed()) return {};
  ClientError error = requests.channel().error();
  if (in_flight() != 0) {
    error.kind = ClientError::Kind::closed;
    error.message += "; collect the requests to learn which may have executed";
  }
  return std::unexpected(std::move(error));
}

ClientResult<void> Client::keep_alive(std::chrono::milliseconds duration) {
  LOCKSTEP_TRY(async_.require_owner());
  constexpr std::chrono::seconds election_grace(5);
  const auto has_ended = [&] { return session() == 0; };
  const auto is_in_doubt = [&] {
    return async_.requests().session().needs_heartbeats() &&
           std::chrono::steady_clock::now() >= session_confirmed_until();
  };
  const client::Instant end = client::deadline_after(std::chrono::steady_clock::now(), duration);
  do {
    const auto left = std::chrono::ceil<std::chrono::milliseconds>(end - std::chrono::steady_clock::now());
    static_cast<void>(run_until(std::min(left, std::chrono::milliseconds(100)), has_ended));
    if (!run_until(election_grace, std::not_fn(is_in_doubt)))
      return std::unexpected(client::make_error(ClientError::Kind::unknown,
                                                "the client's session may have ended, because the cluster has not "
                                                "confirmed its heartbeats; stop using what the session holds"));
  } while (!has_ended() && std::chrono::steady_clock::now() < end);
  if (!has_ended()) return {};
  return std::unexpected(
      ClientError{.kind = ClientError::Kind::rejected,
                  .code = wire::WireError::no_session,
                  .message = "the client's session has ended, or was never opened; send a request to open a new one"});
}

ClientResult<Reply> Client::collect(std::uint64_t request) {
  LOCKSTEP_TRY(async_.require_owner());
  const client::PendingRequests& pending = async_.requests().session().pending();
  if (!run_until(request_timeout_, [&] { return !pending.contains(request); })) return timed_out();
  if (auto entry = arrived_.extract(request)) return std::move(entry.mapped());
  return std::unexpected(make_error(ClientError::Kind::misuse, fmt::format("request {} is not in flight", request)));
}

ClientResult<Reply> Client::collect_or_abandon(const ClientResult<std::uint64_t>& queued) {
  if (!queued) return std::unexpected(queued.error());
  const client::PendingRequests& pending = async_.requests().session().pending();
  if (!run_until(request_timeout_, [&] { return !pending.contains(*queued); })) return give_up(*queued);
  return collect(*queued);
}

/// Abandons a message whose time is over, and returns its error.
std::unexpected<ClientError> Client::give_up(std::uint64_t request) {
  const client::RequestChannel& requests = async_.requests();
  const bool has_not_run =
      requests.session().pending().is_request(request) && !requests.session().may_have_run(request);
  ClientError error = has_not_run ? requests.channel().error() : timed_out().error();
  if (has_not_run) error.kind = ClientError::Kind::unreachable;

  abandon(request);
  return std::unexpected(std::move(error));
}

ClientResult<Reply> Client::collect_any(std::uint64_t* failed) {
  if (failed != nullptr) *failed = 0;
  LOCKSTEP_TRY(async_.require_owner());
  if (in_flight() == 0) return std::unexpected(make_error(ClientError::Kind::misuse, "no request is in flight"));
  if (!run_until(request_timeout_, [&] { return !arrived_.empty(); })) return timed_out();
  auto entry = arrived_.extract(arrived_.begin());
  if (!entry.mapped() && failed != nullptr) *failed = entry.key();
  return std::move(entry.mapped());
}

void Client::abandon(std::uint64_t request) {
  async_.abandon(request);
  arrived_.erase(request);
}

std::unexpected<ClientError> Client::timed_out() const {
  const client::RequestChannel& requests = async_.requests();
  if (requests.channel().is_ready()) {
    std::string message = "request timed out; it may or may not have executed";
    if (const std::string problems = requests.channel().problems(); !problems.empty()) message += "; " + problems;
    return std::unexpected(make_error(ClientError::Kind::timeout, std::move(message)));
  }
  ClientError error = requests.channel().error();
  if (requests.session().pending().window_used() != 0)
    error.message += "; pending requests may or may not have executed";
  return std::unexpected(std::move(error));
}

ClientResult<std::uint64_t> Client::subscribe(const Address& actor, std::string_view stream,
                                              const SubscriptionStart& start) {
  return wait_for_start(async_.subscribe(actor, stream, start));
}

ClientResult<std::uint64_t> Client::wait_for_start(ClientResult<std::uint64_t> subscription) {
  if (!subscription) return subscription;
  client::Subscriber& subscriber = async_.core().subscriber();
  if (!run_until(request_timeout_, [&] { return !subscriber.is_starting(*subscription); })) {
    unsubscribe(*subscription);
    return std::unexpected(subscriber.channel().error());
  }
  SubscriptionItem first = subscriber.take_first_item(*subscription);
  if (first.kind == SubscriptionItem::Kind::failed) return std::unexpected(std::move(first.error));
  return subscription;
}

ClientResult<SubscriptionItem> Client::next_item(std::chrono::milliseconds timeout) {
  LOCKSTEP_TRY(async_.require_owner());
  std::optional<SubscriptionItem> item;
  const auto has_item = [&] { return item || (item = async_.next_item()); };
  if (!has_item() && async_.subscriber().empty())
    return std::unexpected(make_error(ClientError::Kind::misuse, "the client has no subscription"));
  if (run_until(timeout, has_item)) return std::move(*item);
  return std::unexpected(make_error(ClientError::Kind::timeout, "no event arrived in time"));
}

void Client::unsubscribe(std::uint64_t subscription) {
  async_.unsubscribe(subscription);
}

}  // namespace lockstep
