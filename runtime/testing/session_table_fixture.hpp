// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Drives the SessionTable of one shard as an executor does.

#include <doctest/doctest.h>

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "runtime/executor/sessions/session_table.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep::testing {

class SessionTableFixture {
 public:
  static constexpr std::uint32_t reply_type = 7;
  static constexpr RouteId key_route{0xC};
  static constexpr Requester key_requester = Requester::of_key(0);

  explicit SessionTableFixture(const Limits& limits = {}) : genesis_(with_one_shard(limits)) { begin_batch(); }
  /// Restores the result of save().
  SessionTableFixture(const Limits& limits, const SavedTables& saved) : genesis_(with_one_shard(limits)) {
    const TablesView view = TablesView::of(saved.image).value();
    REQUIRE(table_.restore_sessions(view.sessions));
    REQUIRE(table_.restore_replies(0, view.replies));
    table_.end_restore();
    begin_batch();
  }

  SessionTable& table() { return table_; }
  void set_time(std::int64_t now_ns) { batch_.first_time_ns = now_ns; }
  [[nodiscard]] std::int64_t now_ns() const { return batch_.first_time_ns; }
  void next_batch() {
    table_.end_batch();
    begin_batch();
  }

  RequestAdmission admit(std::uint64_t number, std::uint64_t request, std::uint32_t ack_distance) {
    const RecordHeader record{.requester = Requester::of_session(number),
                              .request = request,
                              .ack_distance = ack_distance,
                              .timestamp_ns = now_ns()};
    SessionTable::Session* const session = table_.find(number);
    if (session == nullptr) return {Verdict::no_session};
    table_.acknowledge(*session, record);
    return table_.admit(*session, record, 0);
  }
  RequestAdmission admit_key(std::uint64_t key, Principal principal = 1, std::string_view message = "message") {
    struct {
      RecordHeader header;
      RecordPrefix prefix;
    } const record{{.flags = record_flag_prefix, .requester = key_requester, .request = key, .timestamp_ns = now_ns()},
                   {principal, key_route}};
    return table_.admit_keyed({&record.header, std::as_bytes(std::span(message))}, 0);
  }

  /// Stores a reply and returns its first recipient. Returns nullopt if the request is not running.
  std::optional<Recipient> reply(std::uint64_t session, std::uint64_t request, std::string_view text) {
    return reply(Requester::of_session(session), request, text);
  }
  std::optional<Recipient> reply(Requester requester, std::uint64_t request, std::string_view text) {
    StoredReply* const stored = table_.find_running(requester, request, 0);
    if (stored == nullptr) return std::nullopt;
    copy_padded(stage_.replace_by({.length = static_cast<std::uint32_t>(text.size()), .message_type = reply_type}),
                std::as_bytes(std::span(text)));
    const auto& effect = frame_at<EffectHeader>(stage_.staged());
    REQUIRE(table_.store(*stored, effect, effect_hash(effect, requester, request)));
    std::vector<Recipient> recipients;
    table_.for_each_recipient(*stored, 0, [&](const Recipient& to) { recipients.push_back(to); });
    return recipients.at(0);
  }
  /// Returns the reply that a retry gets, or null if it is corrupt.
  const EffectHeader* load(const RequestAdmission& retry) {
    REQUIRE(retry.verdict == Verdict::replied);
    return table_.load(*retry.stored, stage_);
  }
  std::string text_of(const RequestAdmission& retry) {
    const EffectHeader* const effect = load(retry);
    REQUIRE(effect != nullptr);
    return {reinterpret_cast<const char*>(effect->payload().data()), effect->length};
  }

  SavedTables save() {
    const TablesHeader header;
    SavedTables saved{{object_bytes(header).begin(), object_bytes(header).end()}};
    table_.save({&saved, 1});
    return saved;
  }

 private:
  static Genesis with_one_shard(Limits limits) {
    limits.shards = 1;
    return {limits, 0};
  }
  void begin_batch() { table_.begin_batch({&batch_, {}}); }

  Genesis genesis_;
  SharedReplyStore shared_{1, 1};
  SessionTable table_{genesis_, shared_, 0, single_executor};
  EffectStage stage_{genesis_};
  BatchHeader batch_;
};

}  // namespace lockstep::testing
