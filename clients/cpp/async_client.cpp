// SPDX-License-Identifier: Apache-2.0
#include "lockstep/async_client.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/error.hpp"
#include "clients/cpp/core.hpp"

namespace lockstep {
namespace {

std::uint32_t payload_limit(const wire::HelloOk& node) {
  constexpr std::uint32_t largest_bytes = 32U << 20U;  // No node can be configured to accept more.
  return node.max_payload_bytes == 0 ? largest_bytes : std::min(node.max_payload_bytes, largest_bytes);
}

}  // namespace

struct AsyncClient::Parts {
  explicit Parts(client::Channel::Shared shared) : core(std::move(shared)) {}

  client::Core core;
  std::optional<MessageBuilder> builder;
  std::vector<std::byte> scratch;  // For address_frame().
  std::uint32_t builder_bytes = 0;
};

void AsyncClient::DeleteParts::operator()(Parts* parts) const {
  if (parts->core.require_owner()) delete parts;
}

ClientResult<void> AsyncClient::require_owner() const {
  return parts_->core.require_owner();
}

ClientResult<AsyncClient> AsyncClient::create(const ClientOptions& options) {
  return AsyncClient(std::make_unique<Parts>(LOCKSTEP_TRY(client::prepare_channels(options))));
}

AsyncClient::AsyncClient(std::unique_ptr<Parts> parts) : parts_(parts.release()) {}
AsyncClient::AsyncClient(AsyncClient&&) noexcept = default;
AsyncClient& AsyncClient::operator=(AsyncClient&&) noexcept = default;
AsyncClient::~AsyncClient() = default;

int AsyncClient::descriptor() const {
  return parts_->core.shared().epoll.get();
}

int AsyncClient::timeout_ms() const {
  return client::poll_timeout_ms(parts_->core.deadline());
}

void AsyncClient::process() {
  if (require_owner()) parts_->core.process(std::chrono::steady_clock::now());
}

ClientResult<std::uint64_t> AsyncClient::send_encoded(wire::FrameKind kind, const Address& to,
                                                      std::uint32_t message_type, std::span<const std::byte> payload,
                                                      std::uint8_t flags) {
  LOCKSTEP_TRY(require_owner());
  wire::FrameHeader header{.kind = kind, .flags = flags, .message_type = message_type};
  payload = client::address_frame(header, to, payload, parts_->scratch);
  if (payload.size() > payload_limit(node())) return std::unexpected(too_large());
  return parts_->core.requests().send(header, payload, std::chrono::steady_clock::now());
}

std::optional<AsyncClient::Completion> AsyncClient::next_completion() {
  return require_owner() ? parts_->core.requests().next_completion() : std::nullopt;
}

void AsyncClient::abandon(std::uint64_t request) {
  parts_->core.requests().abandon(request);
}

ClientResult<std::uint64_t> AsyncClient::subscribe(const Address& actor, std::string_view stream,
                                                   const SubscriptionStart& start) {
  LOCKSTEP_TRY(require_owner());
  wire::FrameHeader header{.kind = wire::FrameKind::subscribe, .message_type = name_id(stream)};
  const auto target = client::address_frame(header, actor, {}, parts_->scratch);
  return parts_->core.subscriber().add(header, target, start, std::chrono::steady_clock::now());
}

ClientResult<std::uint64_t> AsyncClient::watch_encoded(const Address& actor, std::uint32_t message_type,
                                                       std::span<const std::byte> payload) {
  LOCKSTEP_TRY(require_owner());
  wire::FrameHeader header{.kind = wire::FrameKind::watch, .message_type = message_type};
  const auto target = client::address_frame(header, actor, payload, parts_->scratch);
  return parts_->core.subscriber().add(header, target, StreamPosition{}, std::chrono::steady_clock::now());
}

std::optional<SubscriptionItem> AsyncClient::next_item() {
  return require_owner() ? parts_->core.subscriber().next_item() : std::nullopt;
}

void AsyncClient::unsubscribe(std::uint64_t subscription) {
  if (require_owner()) parts_->core.subscriber().unsubscribe(subscription);
}

std::size_t AsyncClient::in_flight() const {
  return require_owner() ? requests().in_flight() : 0;
}

std::uint64_t AsyncClient::session() const {
  return requests().session().id();
}

std::chrono::steady_clock::time_point AsyncClient::session_confirmed_until() const {
  return requests().session().confirmed_until();
}

const wire::HelloOk& AsyncClient::node() const {
  return requests().session().node();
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

client::Core& AsyncClient::core() {
  return parts_->core;
}

const client::RequestChannel& AsyncClient::requests() const {
  return parts_->core.requests();
}

const client::Subscriber& AsyncClient::subscriber() const {
  return parts_->core.subscriber();
}

}  // namespace lockstep
