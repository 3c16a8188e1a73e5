// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/conversion_queue.hpp"

#include <utility>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/codec.hpp"

namespace lockstep {

void ConversionQueue::add_request(Connection& connection) {
  deadline_ns_ = parts_.now.steady_ns;
  parts_.scheduler.set_wait(connection, Wait::conversion);
}

/// Returns the reply, or the first event of the page, if another thread must convert it for this open connection.
std::optional<ConversionQueue::Message> ConversionQueue::message_to_convert(const Connection& connection,
                                                                            std::span<const std::byte> frame) const {
  const auto& reply = frame_at<ReplyFrame>(frame);
  const bool is_large_message = frame.size() > Conversion::max_inline_bytes && reply.outcome != Outcome::postponed;
  if (!is_large_message || !connection.codec().converts_replies(connection)) return std::nullopt;

  Message message{reply.message_type, frame.subspan(sizeof reply)};
  if (reply.outcome == Outcome::stream_page) {
    if (!parts_.subscriptions.wants_events(reply)) return std::nullopt;
    const auto& event = frame_at<PageEvent>(message.bytes.subspan(sizeof(StreamPage)));
    message = {event.message_type, event.message()};
  } else {
    message.bytes = message.bytes.first(reply.length);
    static_cast<void>(take_seq(reply, message.bytes));
  }

  if (message.bytes.size() <= Conversion::max_inline_bytes) return std::nullopt;
  return message;
}

bool ConversionQueue::add_reply(Connection& connection, std::span<const std::byte> frame) {
  const auto& reply = frame_at<ReplyFrame>(frame);
  ConnectionConversions& waiting = connection.conversions;

  // A page may overtake replies, because a subscription has only one read at a time.
  const bool is_page = reply.outcome == Outcome::stream_page;
  const bool must_keep_order = !is_page && !waiting.replies_.empty();
  if (!must_keep_order && !message_to_convert(connection, frame)) return false;
  if (is_page && parts_.subscriptions.discard_excess(reply, frame.size())) return true;

  if (waiting.replies_.empty()) with_replies_.push(connection, parts_.shares.client_of(connection));
  waiting.replies_.emplace_back(frame.begin(), frame.end());
  waiting.reply_bytes_ += frame.size();
  if (!is_page) ClientShares::fit_window(connection, reply.length);

  max_direct_bytes_ = 0;
  deadline_ns_ = parts_.now.steady_ns;
  return true;
}

std::list<std::vector<std::byte>> ConversionQueue::remove(Connection& connection) {
  ConnectionConversions& waiting = connection.conversions;
  if (!waiting.replies_.empty()) {
    // The running conversion may be for this connection, whose client has then had its turn.
    if (&with_replies_.front() == &connection) with_replies_.change_client();
    with_replies_.remove(connection);
  }
  return std::exchange(waiting, {}).replies_;
}

int ConversionQueue::poll(const Deliver& deliver) {
  if (!request_runner_.is_busy() && parts_.scheduler.has_conversions()) {
    const Connection& next = parts_.scheduler.next_conversion();
    converting_for_ = next.route();
    request_runner_.start(next.conversions.request_);
  }

  int done = reply_runner_.poll() ? 1 : 0;
  done += deliver_replies(deliver);

  if (request_runner_.poll()) {
    Connection* const connection = parts_.connections.find(converting_for_);
    if (connection != nullptr) parts_.scheduler.end_wait(*connection, Wait::conversion);
    ++done;
  }

  // A runner does not wake this thread, so a running conversion is polled.
  constexpr std::int64_t poll_interval_ns = 200'000;
  const bool is_running = request_runner_.is_busy() || reply_runner_.is_busy();
  const bool may_start_request = !request_runner_.is_busy() && parts_.scheduler.has_conversions();
  const bool may_start_reply = !reply_runner_.is_busy() && !with_replies_.empty();
  deadline_ns_ = is_running ? parts_.now.steady_ns + poll_interval_ns : INT64_MAX;
  if (may_start_request || may_start_reply) deadline_ns_ = parts_.now.steady_ns;
  return done;
}

/// Delivers the waiting replies until one needs a conversion, and starts that. A turn ends with a large reply.
int ConversionQueue::deliver_replies(const Deliver& deliver) {
  if (polls_to_skip_ != 0) {
    --polls_to_skip_;
    return 0;
  }

  int done = 0;
  for (; !with_replies_.empty() && !reply_runner_.is_busy() && !parts_.budget.is_spent(); ++done) {
    Connection& connection = with_replies_.front();
    const std::vector<std::byte>& oldest = connection.conversions.replies_.front();
    const std::optional<Message> message = message_to_convert(connection, oldest);
    if (auto conversion = message ? connection.codec().prepare(message->type, message->bytes) : nullptr) {
      reply_runner_.start(std::move(conversion));
      break;
    }

    const bool ends_turn = oldest.size() > Conversion::max_inline_bytes;
    if (ends_turn) {
      with_replies_.next();
      with_replies_.change_client();
    }
    deliver(connection, take_oldest_reply(connection));
  }

  if (done != 0 && parts_.budget.is_spent()) polls_to_skip_ = 2;  // One for other replies, and one for input.
  if (with_replies_.empty()) max_direct_bytes_ = Conversion::max_inline_bytes;
  return done;
}

std::vector<std::byte> ConversionQueue::take_oldest_reply(Connection& connection) {
  ConnectionConversions& waiting = connection.conversions;
  std::vector<std::byte> frame = std::move(waiting.replies_.front());
  waiting.replies_.pop_front();
  waiting.reply_bytes_ -= frame.size();
  if (waiting.replies_.empty()) with_replies_.remove(connection);
  return frame;
}

void ConversionQueue::audit(const Connection& connection) const {
  LOCKSTEP_ASSERT(connection.conversions.replies_.empty() || (max_direct_bytes_ == 0 && deadline_ns_ != INT64_MAX),
                  "a reply that waits for a conversion must get its turn, and no reply may overtake it");
}

}  // namespace lockstep
