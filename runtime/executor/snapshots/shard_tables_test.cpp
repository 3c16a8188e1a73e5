// SPDX-License-Identifier: Apache-2.0
#include "runtime/executor/snapshots/shard_tables.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <functional>
#include <string>
#include <vector>

#include "journal/testing/golden.hpp"
#include "runtime/executor/executor.hpp"
#include "runtime/executor/snapshots/snapshot_capture.hpp"
#include "runtime/executor/snapshots/snapshot_load.hpp"
#include "runtime/testing/replier.hpp"
#include "test_kit/inline_replayer.hpp"

namespace lockstep::shard_tables_test {

using namespace testing;

constexpr Limits limits{.shards = 1,
                        .max_rounds = 1,
                        .message_bytes = 256,
                        .handler_effects = 4,
                        .handler_write_bytes = 65'536,
                        .session_reply_bytes = 256};

/// Returns an image with one deferred message and two sessions. The first session has a reply, a lost reply and a
/// running request. The last reply belongs to a key.
std::vector<std::byte> example(std::span<const Loss> losses = {}) {
  ReplierJournal<Forwarder> load(limits);
  load.advance(1000);
  const std::uint64_t session = load.open_session();
  load.open_session_of(8, route_id(1, 0, 2));
  load.add({.request = 9, .principal = 7});
  load.add({.requester = Requester::of_session(session), .request = 1, .ack_distance = 0, .reply_bytes = 100});
  load.add({.requester = Requester::of_session(session), .request = 2, .ack_distance = 1, .reply_bytes = 100});
  load.add({.requester = Requester::of_session(session), .request = 3, .ack_distance = 2, .hops = 1});
  load.seal();
  InlineReplayer replica(application<Forwarder>(), load.journal().genesis(), {});
  for (std::size_t i = 0; i < load.journal().size(); ++i) replica.run(load.journal().batch(i));
  Executor& executor = *replica.all_executors()[0];
  executor.host().lost_messages().restore(0, losses);
  return save_tables(executor)[0].image;
}

constexpr Loss example_losses[] = {
    {.actor_type = 1,
     .message_type = 2,
     .trap = TrapKind::skipped,
     .count = 3,
     .first = {4, 0, 5},
     .latest = {6, 0, 7}},
    {.count = 1, .first = {8, 0, 9}, .latest = {8, 0, 9}},
};

/// Returns the tables after a restore of `image`, or no bytes if the image is rejected.
std::vector<std::byte> restored(const std::vector<std::byte>& image) {
  const std::optional<TablesView> view = TablesView::of(image);
  if (!view) return {};
  InlineReplayer replica(application<Forwarder>(), Genesis(limits, application<Forwarder>().digest()), {});
  Executor& executor = *replica.all_executors()[0];
  if (!restore_tables(executor, 0, *view, {})) return {};
  return save_tables(executor)[0].image;
}

TEST_CASE("the tables of a shard match their golden file") {
  const std::string text = golden("runtime/executor/snapshots/golden/shard_tables.hex", example());
  CHECK(dump(example()) == text);
  const std::vector<std::byte> image = undump(text);
  CHECK(restored(image) == image);
  const TablesView view = TablesView::of(image).value();
  CHECK((*view.deferred).request == 3);
  CHECK(view.sessions.size() == 2);
  CHECK(view.sessions.at(1).principal == 8);
  std::vector<RequestState> states;
  for (const SavedReply& saved : view.replies) states.push_back(saved.state);
  using enum RequestState;
  CHECK(states == std::vector{replied, lost, running, replied});
}

TEST_CASE("tables with losses match their golden file, and have the hash of those without") {
  const std::string text = golden("runtime/executor/snapshots/golden/losses.hex", example(example_losses));
  CHECK(dump(example(example_losses)) == text);

  const std::vector<std::byte> image = undump(text);
  const std::vector<std::byte> plain = example();
  const TablesView view = TablesView::of(image).value();
  CHECK(restored(image) == image);
  CHECK(std::ranges::equal(view.losses, example_losses));
  CHECK(digest_of_tables(view) == digest_of_tables(TablesView::of(plain).value()));
}

TEST_CASE("malformed losses are rejected") {
  const std::function<void(LossesHeader&, Loss&)> faults[] = {
      [](LossesHeader& header, Loss&) { header.count = 0; },
      [](LossesHeader& header, Loss&) { header.count = Loss::max_per_shard; },
      [](LossesHeader& header, Loss&) { header.count = (std::uint64_t{1} << 58U) + 2; },
      [](LossesHeader& header, Loss&) { header.zero = 1; },
      [](LossesHeader&, Loss& loss) { loss.count = 0; },
      [](LossesHeader&, Loss& loss) { loss.first.batch = 7; },
      [](LossesHeader&, Loss& loss) { loss.latest.shard = 1; },
  };
  const std::vector<std::byte> original = example(example_losses);
  for (const auto& fault : faults) {
    CAPTURE(&fault - faults);
    std::vector<std::byte> image = original;
    auto& header = *reinterpret_cast<LossesHeader*>(&image[sizeof(TablesHeader)]);
    fault(header, *reinterpret_cast<Loss*>(&header + 1));
    CHECK(restored(image).empty());
  }
}

TEST_CASE("blocked principals follow the header in ascending order, and are hashed") {
  const std::vector<std::byte> plain = example();
  const auto with_blocked = [&](std::uint16_t count, const std::vector<Principal>& padded) {
    std::vector<std::byte> image = plain;
    const auto bytes = std::as_bytes(std::span(padded));
    image.insert(image.begin() + sizeof(TablesHeader), bytes.begin(), bytes.end());
    reinterpret_cast<TablesHeader*>(image.data())->blocked = count;
    return image;
  };
  for (const auto& image : {with_blocked(1, {7, 0}), with_blocked(2, {7, UINT64_MAX})}) {
    CHECK(restored(image) == image);
    CHECK(digest_of_tables(TablesView::of(image).value()) != digest_of_tables(TablesView::of(plain).value()));
  }
  for (const auto& image :
       {with_blocked(2, {8, 7}), with_blocked(2, {7, 7}), with_blocked(2, {0, 7}), with_blocked(UINT16_MAX, {7, 8})})
    CHECK(restored(image).empty());
}

TEST_CASE("truncated tables are rejected unless they end after a whole reply") {
  const std::vector<std::byte> image = example();
  int accepted = 0;
  for (auto end = image.begin(); end != image.end(); ++end)
    accepted += TablesView::of(std::vector(image.begin(), end)) ? 1 : 0;
  CHECK(accepted == 4);
}

TEST_CASE("malformed tables are rejected") {
  struct Parts {
    TablesHeader& header;
    Envelope& message;
    SavedSession* sessions;
    SavedReply& reply;
  };
  const std::function<void(Parts)> faults[] = {
      [](Parts parts) { parts.header.version = TablesHeader::version_with_losses + 1; },
      [](Parts parts) { parts.header.sessions = UINT32_MAX; },
      [](Parts parts) { parts.header.deferred_bytes = UINT64_MAX; },
      [](Parts parts) { parts.header.deferred_bytes += 1; },
      [](Parts parts) { parts.header.deferred_bytes -= 16; },
      [](Parts parts) { parts.message.effect.length = UINT32_MAX; },
      [](Parts parts) { parts.message.trailer_bytes = UINT32_MAX; },
      [](Parts parts) { parts.message.shard = 1; },
      [](Parts parts) { parts.message.origin = 1; },
      [](Parts parts) { parts.sessions[1].number = parts.sessions[0].number; },
      [](Parts parts) { parts.sessions[1].number = 0; },
      [](Parts parts) { parts.sessions[1].number = Requester::of_key(0).bits(); },
      [](Parts parts) { parts.sessions[1].number = std::to_underlying(route_id(0, 0, 0)); },
      [](Parts parts) { parts.reply.requester = Requester::of_session(99); },
      [](Parts parts) { parts.reply.request = 2; },
      [](Parts parts) { parts.reply.state = RequestState{3}; },
      [](Parts parts) { parts.reply.reply.length = UINT32_MAX; },
      // The payload now includes the next two replies, and exceeds message_bytes.
      [](Parts parts) { parts.reply.reply.length += 2 * std::uint32_t{sizeof(SavedReply)}; },
  };
  const std::vector<std::byte> original = example();
  for (const auto& fault : faults) {
    CAPTURE(&fault - faults);
    std::vector<std::byte> image = original;
    auto& header = *reinterpret_cast<TablesHeader*>(image.data());
    auto* const sessions = reinterpret_cast<SavedSession*>(&image[sizeof header + header.deferred_bytes]);
    fault({header, *reinterpret_cast<Envelope*>(&header + 1), sessions, *reinterpret_cast<SavedReply*>(sessions + 2)});
    CHECK(restored(image).empty());
  }
}

}  // namespace lockstep::shard_tables_test
