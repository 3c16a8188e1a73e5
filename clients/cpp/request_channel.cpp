// SPDX-License-Identifier: Apache-2.0
#include "clients/cpp/request_channel.hpp"

#include <algorithm>
#include <vector>

namespace lockstep::client {

RequestChannel::RequestChannel(Channel::Shared& shared)
    : options_(shared.options), channel_(shared, [this](const Response& response) { on_response(response); }) {
  if (options_.seq) channel_.session().add_capabilities(wire::capability_seq);
}

ClientResult<std::uint64_t> RequestChannel::send(const wire::FrameHeader& header, std::span<const std::byte> payload,
                                                 Instant now) {
  if (channel_.has_failed()) return std::unexpected(channel_.error());
  if (session().is_idle(now)) channel_.close(now);
  if (header.kind == wire::FrameKind::request) channel_.session().prepare_request(now);
  const std::uint64_t number = channel_.session().send(header, payload);
  if (const Instant at = deadline_after(now, options_.request_timeout); at != Instant::max())
    timeouts_.push_back({number, at});
  return number;
}

void RequestChannel::abandon(std::uint64_t request) {
  channel_.session().abandon(request);
  std::erase_if(completions_, [&](const AsyncClient::Completion& done) { return done.request == request; });
}

void RequestChannel::process(Instant now) {
  if (now >= session().resend_deadline()) channel_.session().resend_limited(now);
  process_channel(now);
  if (options_.session_timeout.count() != 0 && now >= session().heartbeat_deadline()) {
    channel_.session().send_heartbeat(now);
    process_channel(now);
  }
  if (now >= silence_deadline()) {
    ++silent_failovers_;
    channel_.session().fail_over("timed out waiting for a reply");
  }
  std::vector<std::uint64_t> late;
  for (; !timeouts_.empty(); timeouts_.pop_front()) {
    const auto [request, at] = timeouts_.front();
    if (!session().pending().contains(request)) continue;
    if (at > now) break;
    late.push_back(request);
  }
  give_up(late);
}

void RequestChannel::process_channel(Instant now) {
  channel_.process(now, needs_channel());
  if (channel_.has_failed() || channel_.has_no_compatible_node()) give_up(session().pending().numbers());
}

Instant RequestChannel::deadline() const {
  return std::min({channel_.deadline(needs_channel()), silence_deadline(), session().heartbeat_deadline(),
                   session().resend_deadline(), timeouts_.empty() ? Instant::max() : timeouts_.front().at});
}

Instant RequestChannel::silence_deadline() const {
  if (session().pending().empty() || !session().is_established()) return Instant::max();
  return deadline_after(session().silence_deadline(), options_.silence_timeout * silent_failovers_);
}

void RequestChannel::on_response(const Response& response) {
  silent_failovers_ = 0;
  if (!response.was_pending) return;
  if (response.kind == Response::Kind::reply)
    completions_.push_back({response.request, Reply(response.request, response.message_type, response.payload,
                                                    response.is_refusal, response.seq)});
  else
    completions_.push_back({response.request, std::unexpected(response.to_error())});
}

void RequestChannel::give_up(std::span<const std::uint64_t> requests) {
  for (const std::uint64_t request : requests) completions_.push_back({request, std::unexpected(failure_of(request))});
  // Abandon the newest request first. Abandoning an older one first would let the session send the newer ones, which
  // have just been reported as failed.
  for (auto request = requests.rbegin(); request != requests.rend(); ++request) channel_.session().abandon(*request);
}

/// Returns the error for a request that has timed out, or that no node can serve.
ClientError RequestChannel::failure_of(std::uint64_t request) const {
  ClientError error = channel_.error();
  const bool is_timeout = !channel_.has_failed() && !channel_.has_no_compatible_node();
  if (session().may_have_run(request)) {
    error.kind = is_timeout ? ClientError::Kind::timeout : ClientError::Kind::unknown;
    error.message += "; the request may or may not have executed";
    return error;
  }

  if (channel_.has_failed()) return error;
  const bool is_sent_query = session().was_sent(request) && !session().pending().is_request(request);
  error.kind = is_timeout && is_sent_query ? ClientError::Kind::timeout : ClientError::Kind::unreachable;
  return error;
}

}  // namespace lockstep::client
