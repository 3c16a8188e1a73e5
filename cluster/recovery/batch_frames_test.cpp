// SPDX-License-Identifier: Apache-2.0
#include "cluster/recovery/batch_frames.hpp"

#include <doctest/doctest.h>

#include <algorithm>
#include <cstring>
#include <deque>

#include "base/testing/results.hpp"
#include "journal/testing/batches.hpp"
#include "journal/testing/golden.hpp"

namespace lockstep::batch_frames_test {

using namespace lockstep::cluster;

struct alignas(16) Aligned {
  std::byte bytes[peer_body_alignment];
};

/// An aligned copy of a frame body.
struct Body {
  explicit Body(const std::string& from) : storage(from.size() / sizeof(Aligned) + 1), length(from.size()) {
    std::memcpy(storage.data(), from.data(), from.size());
  }
  [[nodiscard]] std::span<std::byte> bytes() { return std::as_writable_bytes(std::span(storage)).first(length); }
  std::vector<Aligned> storage;
  std::size_t length;
};

std::deque<OwnedBatch> make_batches(const std::vector<std::uint32_t>& payloads) {
  BatchMaker maker(1);
  std::deque<OwnedBatch> batches;
  for (const std::uint32_t bytes : payloads) batches.push_back(maker.make({bytes}));
  return batches;
}

std::string piece_of(const std::deque<OwnedBatch>& batches) {
  BatchPieceWriter piece({.first = 1, .committed = 9, .term = 7, .last_index = 12, .flags = batch_piece_intact},
                         1 << 20);
  for (const OwnedBatch& batch : batches) REQUIRE(piece.add({batch.view(), 6}));
  return piece.finish();
}

TEST_CASE("a repair reply round-trips batches, terms and the sender's status") {
  const auto batches = make_batches({100, 0, 5000});
  Body body(piece_of(batches));
  const auto read = must(read_batch_piece(body.bytes()));
  CHECK(read.piece.committed == 9);
  CHECK(read.piece.term == 7);
  CHECK(read.piece.last_index == 12);
  REQUIRE(read.batches.size() == 3);
  for (std::size_t i = 0; i < 3; ++i) {
    CHECK(read.batches[i].term == 6);
    CHECK(std::memcmp(read.batches[i].batch.header, &batches[i].header, sizeof(BatchHeader)) == 0);
    CHECK(std::ranges::equal(read.batches[i].batch.payload, batches[i].view().payload));
  }
}

TEST_CASE("a batch that does not fit in the frame is omitted") {
  const auto batches = make_batches({100, 5000});
  BatchPieceWriter piece({.first = 1}, sizeof(BatchPiece) + entry_bytes(1000));
  CHECK(piece.add({batches[0].view(), 1}));
  CHECK_FALSE(piece.add({batches[1].view(), 1}));
  Body body(piece.finish());
  CHECK(read_batch_piece(body.bytes())->batches.size() == 1);
}

TEST_CASE("malformed repair frames are rejected") {
  const std::string valid = piece_of(make_batches({40, 40}));
  const auto is_rejected = [&](auto change) {
    Body body(valid);
    change(*reinterpret_cast<BatchPiece*>(body.bytes().data()));
    const auto read = read_batch_piece(body.bytes());
    return !read && read.error().code == ErrorCode::corrupt;
  };
  CHECK_FALSE(is_rejected([](BatchPiece&) {}));
  CHECK(is_rejected([](BatchPiece& piece) { piece.first = 0; }));
  CHECK(is_rejected([](BatchPiece& piece) { piece.first = 2; }));
  CHECK(is_rejected([](BatchPiece& piece) { piece.batches = 1; }));
  CHECK(is_rejected([](BatchPiece& piece) { piece.batches = UINT32_MAX; }));
  CHECK(is_rejected([](BatchPiece& piece) { piece.flags = 4; }));
  CHECK(is_rejected([](BatchPiece& piece) { piece.zero = 1; }));
  Body body(valid);
  for (std::size_t length = 0; length < body.length; ++length)
    CHECK_FALSE(read_batch_piece(body.bytes().first(length)));

  CHECK(read_batch_fetch(object_bytes(BatchFetch{.first = 3, .last = 5, .flags = batch_fetch_snapshot})));
  CHECK_FALSE(read_batch_fetch(object_bytes(BatchFetch{.first = 0, .last = 5})));
  CHECK_FALSE(read_batch_fetch(object_bytes(BatchFetch{.first = 3, .last = 5, .flags = 32})));
  CHECK_FALSE(read_batch_fetch(object_bytes(BatchFetch{.first = 3, .last = 5, .zero = 1})));
  CHECK_FALSE(read_batch_fetch(object_bytes(std::uint64_t{3})));
}

TEST_CASE("repair frames match the golden file") {
  std::string frames;
  write_frame(PeerFrameKind::batch_fetch,
              object_bytes(BatchFetch{.first = 3, .last = 5, .flags = batch_fetch_snapshot}), frames);
  const std::string piece = piece_of(make_batches({5, 0}));
  write_frame(PeerFrameKind::batch_piece, std::as_bytes(std::span(piece)), frames);
  const auto bytes = std::as_bytes(std::span(frames));
  CHECK(dump(bytes) == golden("cluster/golden/batch_frames.txt", bytes));
}

}  // namespace lockstep::batch_frames_test
