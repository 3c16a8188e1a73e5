// SPDX-License-Identifier: Apache-2.0
#include "lockstep/async_client.hpp"

#include <fmt/format.h>
#include <pthread.h>
#include <sys/epoll.h>

#include <algorithm>
#include <cerrno>
#include <system_error>
#include <utility>

#include "base/error.hpp"
#include "clients/cpp/requester.hpp"
#include "clients/cpp/subscriber.hpp"

namespace lockstep {
namespace {

/// Returns a number that differs between a process and its children. Unlike getpid(), it makes no system call.
std::uint32_t fork_depth() {
  static std::uint32_t depth = 0;  // Written only in a new child, which has one thread.
  [[maybe_unused]] static const int registered = ::pthread_atfork(nullptr, nullptr, [] { ++depth; });
  return depth;
}

std::uint32_t payload_limit(const wire::HelloOk& node) {
  constexpr std::uint32_t largest_bytes = 32U << 20U;  // No node can be configured to accept more.
  return node.max_payload_bytes == 0 ? largest_bytes : std::min(node.max_payload_bytes, largest_bytes);
}

}  // namespace

struct AsyncClient::Parts {
  explicit Parts(client::Link::Shared common) : shared(std::move(common)), requester(shared), subscriber(shared) {}

  client::Link::Shared shared;
  client::Requester requester;
  client::Subscriber subscriber;
  std::optional<MessageBuilder> builder;
  std::vector<std::byte> scratch;  // For address_frame().
  std::uint32_t builder_bytes = 0;
  std::uint32_t owner = fork_depth();
};

// A child leaks the parts. It shares their sockets, epoll set and rings with its parent, and lacks their threads.
void AsyncClient::DeleteParts::operator()(Parts* parts) const {
  if (parts->owner == fork_depth()) delete parts;
}

ClientResult<void> AsyncClient::require_owner() const {
  if (parts_->owner == fork_depth()) [[likely]]
    return {};
  return std::unexpected(client::make_error(
      ClientError::Kind::misuse, "the client belongs to the parent process; create a new client after fork()"));
}

ClientResult<AsyncClient> AsyncClient::create(const ClientOptions& options) {
  auto tls = client::TlsContext::create(options.security);
  if (!tls) return std::unexpected(client::make_error(ClientError::Kind::misuse, std::move(tls.error())));
  Descriptor epoll(::epoll_create1(EPOLL_CLOEXEC));
  if (!epoll.is_open())
    return std::unexpected(
        client::make_error(ClientError::Kind::unreachable,
                           "cannot create an epoll descriptor: " + std::generic_category().message(errno)));
  client::NodeList nodes({options.host, options.port}, options.others);
  return AsyncClient(
      std::make_unique<Parts>(client::Link::Shared{options, std::move(*tls), std::move(nodes), std::move(epoll)}));
}

AsyncClient::AsyncClient(std::unique_ptr<Parts> parts) : parts_(parts.release()) {}
AsyncClient::AsyncClient(AsyncClient&&) noexcept = default;
AsyncClient& AsyncClient::operator=(AsyncClient&&) noexcept = default;
AsyncClient::~AsyncClient() = default;

int AsyncClient::descriptor() const {
  return parts_->shared.epoll.get();
}

int AsyncClient::timeout_ms() const {
  return client::poll_timeout_ms(std::min(requester().deadline(), subscriber().deadline()));
}

void AsyncClient::process() {
  if (!require_owner()) return;
  const client::Instant now = std::chrono::steady_clock::now();
  parts_->requester.process(now);
  parts_->subscriber.process(now);
}

ClientResult<std::uint64_t> AsyncClient::send_encoded(wire::FrameKind kind, const Address& to,
                                                      std::uint32_t message_type, std::span<const std::byte> payload,
                                                      std::uint8_t flags) {
  LOCKSTEP_TRY(require_owner());
  wire::FrameHeader header{.kind = kind, .flags = flags, .message_type = message_type};
  payload = client::address_frame(header, to, payload, parts_->scratch);
  if (payload.size() > payload_limit(node())) return std::unexpected(too_large());
  return parts_->requester.send(header, payload, std::chrono::steady_clock::now());
}

std::optional<AsyncClient::Completion> AsyncClient::next_completion() {
  return require_owner() ? parts_->requester.next_completion() : std::nullopt;
}

void AsyncClient::abandon(std::uint64_t request) {
  parts_->requester.abandon(request);
}

ClientResult<std::uint64_t> AsyncClient::subscribe(const Address& actor, std::string_view stream,
                                                   const SubscriptionStart& start) {
  LOCKSTEP_TRY(require_owner());
  return parts_->subscriber.subscribe(actor, stream, start);
}

std::optional<SubscriptionItem> AsyncClient::next_item() {
  return require_owner() ? parts_->subscriber.next_item() : std::nullopt;
}

void AsyncClient::unsubscribe(std::uint64_t subscription) {
  if (require_owner()) parts_->subscriber.unsubscribe(subscription);
}

std::size_t AsyncClient::in_flight() const {
  return require_owner() ? requester().in_flight() : 0;
}

std::uint64_t AsyncClient::session() const {
  return requester().session().id();
}

std::chrono::steady_clock::time_point AsyncClient::session_confirmed_until() const {
  return requester().session().confirmed_until();
}

const wire::HelloOk& AsyncClient::node() const {
  return requester().session().node();
}

MessageBuilder& AsyncClient::builder() {
  if (const std::uint32_t limit = payload_limit(node()); parts_->builder_bytes != limit) {
    parts_->builder.emplace(limit);
    parts_->builder_bytes = limit;
  }
  return *parts_->builder;
}

ClientError AsyncClient::too_large() const {
  return client::make_error(ClientError::Kind::misuse,
                            fmt::format("message exceeds the node's payload limit of {} bytes", payload_limit(node())));
}

const client::Requester& AsyncClient::requester() const {
  return parts_->requester;
}

const client::Subscriber& AsyncClient::subscriber() const {
  return parts_->subscriber;
}

}  // namespace lockstep
