// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/blocked_principals.hpp"

#include <doctest/doctest.h>

#include <numeric>
#include <random>
#include <set>

namespace lockstep::blocked_principals_test {

TEST_CASE("the blocked principals and their digest follow the records") {
  BlockedPrincipals blocked;
  std::set<Principal> model;
  std::mt19937_64 random(1);
  CHECK(blocked.digest() == 0);
  for (std::uint64_t batch = 1; batch != 600; ++batch) {
    const BlockOrder order{1 + random() % 8, batch};
    const RecordKind kind = random() % 2 == 0 ? RecordKind::block : RecordKind::unblock;
    const bool changes =
        kind == RecordKind::block ? model.insert(order.principal).second : model.erase(order.principal) != 0;
    const std::uint64_t version = blocked.version();
    const std::uint64_t digest = blocked.digest();
    REQUIRE_FALSE(blocked.find_receipt(kind, order).has_value());
    blocked.apply(kind, order, batch);
    REQUIRE(blocked.find_receipt(kind, order).value().batch == batch);
    REQUIRE(blocked.list() == std::vector(model.begin(), model.end()));
    REQUIRE(blocked.digest() == digest_of_blocked(blocked.list()));
    REQUIRE((blocked.version() != version) == changes);
    REQUIRE((blocked.digest() != digest) == changes);
  }
}

TEST_CASE("a full set of blocked principals rejects only a new principal") {
  std::vector<Principal> all(BlockedPrincipals::max_size);
  std::iota(all.begin(), all.end(), Principal{10});
  BlockedPrincipals blocked;
  blocked.restore(all);
  const auto succeeds = [&](RecordKind kind, const BlockOrder& order) {
    blocked.apply(kind, order, 1);
    return !blocked.find_receipt(kind, order).value().was_full;
  };
  CHECK_FALSE(succeeds(RecordKind::block, {7, 1}));
  CHECK(succeeds(RecordKind::block, {10, 2}));
  CHECK(blocked.list() == all);
  CHECK(succeeds(RecordKind::unblock, {10, 3}));
  CHECK(succeeds(RecordKind::block, {7, 4}));
  CHECK(blocked.list().front() == 7);
}

TEST_CASE("the format of a block record is stable, and an invalid record is ignored") {
  std::uint64_t words[] = {7, 9};
  const std::span<const std::byte> payload = std::as_bytes(std::span(words));
  const RecordHeader block{.kind = RecordKind{17}};
  const RecordHeader other{.kind = RecordKind::unban};
  CHECK(BlockOrder::of({&block, payload}).value() == BlockOrder{.principal = 7, .attempt = 9});
  CHECK_FALSE(BlockOrder::of({&other, payload}).has_value());
  CHECK_FALSE(BlockOrder::of({&block, payload.first(8)}).has_value());
  words[0] = anonymous;
  CHECK_FALSE(BlockOrder::of({&block, payload}).has_value());
}

}  // namespace lockstep::blocked_principals_test
