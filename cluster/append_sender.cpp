// SPDX-License-Identifier: Apache-2.0
#include "cluster/append_sender.hpp"

#include <algorithm>
#include <utility>

#include "cluster/log_entry.hpp"

namespace lockstep::cluster {

namespace {

using consensus::AppendRequest;
using consensus::Index;
using consensus::NodeId;

/// The most that one poll sends to one peer, and that one background task reads for it.
constexpr std::uint64_t step_bytes = 1U << 20U;
/// A request takes no more batches once it has this size. A follower hears from its leader only when a whole request
/// has arrived, which takes long on a slow network.
constexpr std::uint64_t full_request_bytes = 64U << 10U;
/// The engine must hear from a working peer between two of its checks of the quorum.
constexpr std::uint64_t max_unreported_ms = 5;

}  // namespace

void AppendSender::send(const consensus::Message& message) {
  if (const auto* const request = std::get_if<AppendRequest>(&message.body))
    return take_request(message.peer, *request);
  if (context_.is_log_only && !context_.may_send_snapshot &&
      std::holds_alternative<consensus::InstallRequest>(message.body))
    return;
  // The next leader needs the commit index, so that it can free a batch buffer for the first entry of its term.
  Stream* const stream = find_stream(message.peer);
  const bool is_successor = std::holds_alternative<consensus::ElectNow>(message.body) && stream != nullptr;
  encoded_ = {};
  if (is_successor && is_current(*stream)) send_due(*stream, /*flushes_commit_index=*/true);
  context_.peers.send(message, *this);
}

AppendSender::Stream* AppendSender::find_stream(NodeId peer) {
  const auto found = std::ranges::find(streams_, peer, &Stream::peer);
  return found == streams_.end() ? nullptr : &*found;
}

void AppendSender::take_request(NodeId peer, const AppendRequest& request) {
  const std::optional<io::ConnectionId> connection = context_.peers.connection_to(peer);
  if (!connection) return;
  Stream* const known = find_stream(peer);
  const bool is_same_connection = known != nullptr && known->connection == *connection && known->term == request.term;
  const bool continues = is_same_connection && !known->is_rejected && !starts_elsewhere(*known, request);
  Stream& stream = continues ? *known : start_stream(peer, *connection, request, is_same_connection);
  stream.commit_index = std::max(stream.commit_index, request.commit_index);
  has_unsent_ = true;
  stream.is_requested = true;
  stream.requested_ms = context_.state.now_ms();
  stream.journal->has_failed = false;
}

/// The engine names an index after the stream's last batch if it has decided to send a snapshot. A request at the match
/// index may only bring the commit index.
inline bool AppendSender::starts_elsewhere(Stream& stream, const AppendRequest& request) const {
  if (!stream.is_matched) {
    const Index match_index = match_index_of(stream.peer);
    if (match_index < stream.start)
      return request.previous_index != stream.start && request.previous_index != match_index;
    stream.is_matched = true;
  }
  return request.previous_index > stream.last_index;
}

[[gnu::noinline]] AppendSender::Stream& AppendSender::start_stream(NodeId peer, io::ConnectionId connection,
                                                                   const AppendRequest& request,
                                                                   bool is_same_connection) {
  Stream* const known = find_stream(peer);
  Stream& stream = known != nullptr ? *known : streams_.emplace_back();
  stream = {.peer = peer,
            .connection = connection,
            .term = request.term,
            .start = request.previous_index,
            .last_index = request.previous_index,
            .last_term = request.previous_term,
            .ambiguous_until_ms = is_same_connection ? context_.state.now_ms() + election_ms_ : 0};
  return stream;
}

[[gnu::no_stack_protector]] int AppendSender::poll(Index log_end) {
  log_end_ = log_end;
  has_more_ = false;
  has_unsent_ = false;
  encoded_ = {};
  const bool flushes_commit_index = std::exchange(flushes_commit_index_, false);
  int done = 0;
  for (auto each = streams_.begin(); each != streams_.end();) {
    Stream& stream = *each;
    const bool has_work = stream.last_index < log_end || flushes_commit_index || needs_heartbeat(stream);
    const bool is_obsolete = (has_work || log_end == 0) && !is_current(stream);
    if (is_obsolete) {
      each = streams_.erase(each);
      continue;
    }
    if (has_work) done += send_due(stream, flushes_commit_index);
    if (stream.last_index < log_end) has_unsent_ = true;
    stream.is_requested = false;
    ++each;
  }
  return done;
}

void AppendSender::drop_removed_peers() {
  std::erase_if(streams_, [this](const Stream& stream) { return !context_.engine.progress(stream.peer); });
}

[[gnu::flatten]] bool AppendSender::is_current(const Stream& stream) const {
  const consensus::Status& status = context_.engine.status();
  return status.role == consensus::Role::leader && status.term == stream.term &&
         context_.peers.connection_to(stream.peer) == stream.connection;
}

/// The engine also makes requests for new batches and acknowledgements. Those need no heartbeat.
bool AppendSender::needs_heartbeat(const Stream& stream) const {
  return stream.is_requested && (!stream.sent_ms || context_.state.now_ms() > *stream.sent_ms + quiet_ms());
}

[[gnu::always_inline]] inline int AppendSender::send_due(Stream& stream, bool flushes_commit_index) {
  const std::uint64_t now_ms = context_.state.now_ms();
  // The engine stops making requests for a peer that is to get no more of the log, such as a former member.
  const bool is_abandoned = !stream.is_requested && now_ms > stream.requested_ms + election_ms_;
  if (stream.is_rejected || is_abandoned) return 0;
  stream.commit_index = std::max(stream.commit_index, context_.engine.status().commit_index);
  const Index match_index = stream.acknowledged > stream.start ? stream.acknowledged : match_index_of(stream.peer);
  for (auto& sent = stream.unacknowledged; !sent.empty() && sent.front().last_index <= match_index; sent.pop_front())
    stream.unacknowledged_bytes -= sent.front().bytes;
  int done = 0;
  for (std::uint64_t bytes = 0; stream.unacknowledged_bytes < window_bytes; ++done) {
    const Index end = sendable_end(stream, match_index);
    if (stream.last_index >= end) break;
    has_more_ = has_more_ || bytes >= step_bytes;
    if (bytes >= step_bytes) break;
    const std::uint64_t sent = send_request(stream, end);
    if (sent == 0) break;
    bytes += sent;
  }
  const bool owes_commit_index = flushes_commit_index && stream.sent_commit_index < stream.commit_index;
  if (needs_heartbeat(stream) || owes_commit_index) send_request(stream, stream.last_index);
  return done;
}

/// Returns the index up to which the stream may send batches now.
[[gnu::always_inline]] inline Index AppendSender::sendable_end(const Stream& stream, Index match_index) const {
  const Index end = std::min(context_.engine.status().last_index, log_end_);
  // A peer that has rejected a stream may drop the next one too, so it gets one request until it acknowledges a batch.
  const bool is_probing = stream.ambiguous_until_ms != 0 && match_index <= stream.start;
  if (is_probing && stream.last_index != stream.start) return 0;
  if (match_index >= stream.start) return std::min(end, match_index + window_batches);
  // A new leader does not wait a round trip before it sends its no-op, because clients wait for that to commit.
  const consensus::Entry* const first = context_.engine.entry(stream.start + 1);
  const bool is_no_op = first != nullptr && first->kind == consensus::EntryKind::no_op && first->term == stream.term;
  return std::min(end, stream.start + (is_no_op && stream.ambiguous_until_ms == 0 ? 1 : 0));
}

/// Returns false if a batch has to be read from the journal first, or if the engine's log no longer has it.
[[gnu::no_stack_protector]] bool AppendSender::has_batch(Stream& stream, Index index) {
  const consensus::Entry* const entry = context_.engine.entry(index);
  return entry != nullptr && (is_in_pool(index) || find(stream, index, *entry));
}

bool AppendSender::is_in_pool(Index index) const {
  // A newer batch may have overwritten the buffer.
  const Index end = context_.sequencer.end().index;
  return index <= end && index + context_.pool.buffers() > end + 1 && context_.pool.header(index).index == index;
}

/// Sends one request with the stream's next batches, up to index `end` at most. Returns the size of those batches.
[[gnu::always_inline]] inline std::uint64_t AppendSender::send_request(Stream& stream, Index end) {
  if (!repeat_request(stream, end)) {
    if (stream.last_index < end && !has_batch(stream, stream.last_index + 1)) return 0;
    encode_request(stream, end);
  }

  stream.sent_ms = context_.state.now_ms();
  stream.sent_commit_index = stream.commit_index;
  if (encoded_bytes_ != 0) stream.unacknowledged.push_back({stream.last_index, encoded_bytes_});
  stream.unacknowledged_bytes += encoded_bytes_;
  return encoded_bytes_;
}

/// Sends a copy of the request that another peer has just got. Returns false if this stream needs a different one.
[[gnu::always_inline]] inline bool AppendSender::repeat_request(Stream& stream, Index end) {
  if (encoded_.frames.empty()) return false;

  const Stream& other = *encoded_.stream;
  const bool has_same_batches = encoded_.previous_index == stream.last_index && other.last_index == end;
  if (&other == &stream || !has_same_batches || other.commit_index != stream.commit_index) return false;
  if (!context_.peers.send_frames(stream.peer, encoded_.frames)) return false;

  stream.last_index = other.last_index;
  stream.last_term = other.last_term;
  return true;
}

[[gnu::noinline]] void AppendSender::encode_request(Stream& stream, Index end) {
  auto& request = std::get<AppendRequest>(message_.body);
  request.term = stream.term;
  request.previous_index = stream.last_index;
  request.previous_term = stream.last_term;
  request.commit_index = stream.commit_index;
  request.entries.clear();
  for (Index index = stream.last_index + 1; index <= end && request.entries.size() < max_request_batches; ++index)
    request.entries.push_back(*context_.engine.entry(index));
  encoding_ = &stream;
  encoded_bytes_ = 0;
  message_.peer = stream.peer;
  encoded_ = {&stream, request.previous_index, context_.peers.send(message_, *this)};
}

/// Supplies a batch to the encoder, and counts it as sent. The encoder asks twice for a batch that starts a new frame.
Result<BatchView> AppendSender::batch(Index index, const consensus::Entry& entry) {
  Stream& stream = *encoding_;
  const bool is_new = index > stream.last_index;
  const std::optional<BatchView> found = find(stream, index, entry);
  if (!found) return fail(ErrorCode::incomplete, "the batch waits for a later request");
  if (is_new) encoded_bytes_ += entry_bytes(found->payload.size());
  stream.last_index = index;
  stream.last_term = entry.term;
  return *found;
}

bool AppendSender::is_request_full() const {
  return encoded_bytes_ >= full_request_bytes;
}

/// Returns the batch of a Raft entry. The view is valid until the stream asks for another batch.
[[gnu::always_inline]] inline std::optional<BatchView> AppendSender::find(Stream& stream, Index index,
                                                                          const consensus::Entry& entry) {
  std::optional<BatchView> found = context_.no_ops.empty() ? std::nullopt : context_.no_ops.find(index);
  if (!found && is_in_pool(index)) found = context_.pool.view(index);
  if (!found) found = read(stream, index, entry.term);
  const bool is_entry =
      found && (entry.kind != consensus::EntryKind::batch || descriptor_of(*found->header) == entry.descriptor);
  return is_entry ? found : std::nullopt;
}

/// Returns a batch that was read ahead. Otherwise starts reading at that batch, and returns nullopt.
[[gnu::noinline]] std::optional<BatchView> AppendSender::read(Stream& stream, Index index, consensus::Term term) {
  ReadAhead& journal = *stream.journal;
  const Index last = std::min(context_.writer.released_index(), context_.pool.sealed());
  if (journal.is_reading || journal.has_failed) return std::nullopt;
  if (index > last || context_.writer.truncating()) return std::nullopt;
  if (const auto& batches = journal.batches; !batches.empty() && index - batches[0].header.index < batches.size()) {
    const ReadAhead::Batch& batch = batches[index - batches[0].header.index];
    if (batch.term == term) return BatchView{&batch.header, batch.payload};
    stream.journal = std::make_shared<ReadAhead>();
    stream.journal->has_failed = true;
    return std::nullopt;
  }
  journal.is_reading = true;
  context_.writer.run_in_background(
      [this, ahead = stream.journal, index, last] { ahead->read(context_.disk, context_.directory, index, last); },
      [this, ahead = stream.journal] {
        ahead->is_reading = false;
        ahead->has_failed = ahead->batches.empty();
        if (const auto error = std::exchange(ahead->error, std::nullopt)) repair_.note_read_error(*error);
      });
  return std::nullopt;
}

void AppendSender::ReadAhead::read(Disk& disk, const std::string& directory, Index first, Index last) {
  batches.clear();
  const bool can_reuse_reader =
      reader && reader->next_index() <= first && first <= reader->next_index() + window_batches;
  if (!can_reuse_reader) {
    reader.reset();
    auto opened = JournalReader::open(disk, directory, first);
    if (!opened) {
      error = opened.error();
      return;
    }
    reader.emplace(std::move(*opened));
  }
  for (std::uint64_t bytes = 0; bytes < step_bytes && reader->next_index() <= last;) {
    const auto next = reader->next();
    if (!next) error = next.error();
    const bool is_contiguous = next && *next && (*next)->header->index <= first + batches.size();
    if (!is_contiguous) return reader.reset();
    const auto& [header, payload, sector_hashes] = **next;
    if (header->index < first + batches.size()) continue;  // The batch was sent from memory.
    batches.push_back({*header, reader->term(), {payload.begin(), payload.end()}});
    bytes += entry_bytes(payload.size());
  }
}

bool AppendSender::on_reply(NodeId peer, const consensus::AppendReply& reply) {
  Stream* const stream = find_stream(peer);
  if (stream == nullptr || reply.term != stream->term) return true;
  if (reply.rejected_index != 0) {
    on_rejection(*stream, reply);
    return true;
  }

  if (reply.last_index <= stream->acknowledged) return true;
  stream->acknowledged = reply.last_index;

  // Once the whole log is committed, a further acknowledgement changes little. The peer repeats it when it gets the
  // commit index.
  const consensus::Status& status = context_.engine.status();
  const bool is_late = reply.last_index == status.last_index && status.commit_index == status.last_index;
  const bool will_be_repeated = is_late && stream->sent_commit_index < reply.last_index;
  if (will_be_repeated && status.transferring_to == 0 && context_.state.now_ms() < stream->reply_due_ms) return false;

  if (reply.last_index > stream->start)
    stream->reply_due_ms = context_.state.now_ms() + std::min(max_unreported_ms, quiet_ms());
  return true;
}

[[gnu::noinline]] void AppendSender::on_rejection(Stream& stream, const consensus::AppendReply& reply) {
  stream.reply_due_ms = 0;
  // Replies arrive in order, so none of the previous stream follows the acknowledgement of a batch in this one.
  const bool is_for_this_stream = reply.rejected_index == stream.start || match_index_of(stream.peer) > stream.start ||
                                  context_.state.now_ms() >= stream.ambiguous_until_ms;
  if (is_for_this_stream) stream.is_rejected = true;
}

Index AppendSender::match_index_of(NodeId peer) const {
  return context_.engine.progress(peer).value_or(consensus::PeerProgress{}).match_index;
}

bool AppendSender::has_sent_commit_index(Index index) const {
  return std::ranges::all_of(streams_, [&](const auto& each) { return each.sent_commit_index >= index; });
}

}  // namespace lockstep::cluster
