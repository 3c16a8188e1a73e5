// SPDX-License-Identifier: Apache-2.0
#include "runtime/core/genesis.hpp"

#include <doctest/doctest.h>

#include "base/state_digest.hpp"
#include "base/testing/results.hpp"
#include "control_generated.h"
#include "runtime/core/upgrade_record.hpp"

namespace lockstep::genesis_test {

TEST_CASE("genesis encoding round-trips and is deterministic") {
  Genesis genesis;
  genesis.application = 7;
  genesis.shards = 3;
  genesis.hash_secret = {8, 9};
  genesis.session_expiry_ms = 5000;
  const std::vector<std::byte> payload = encode(genesis);
  const Genesis read = must(decode_genesis(payload));
  CHECK(read == genesis);
  CHECK(encode(read) == payload);
  CHECK(genesis_digest(read) == genesis_digest(genesis));
}

TEST_CASE("changing a genesis setting changes the genesis digest") {
  const Digest digest = genesis_digest(Genesis{});
  for (const LimitField& field : limit_fields()) {
    Genesis other;
    field.set(other, field.get(other) + 16);
    CHECK(genesis_digest(other) != digest);
    CHECK(decode_genesis(encode(other)).value() == other);
  }
}

TEST_CASE("validation names the out-of-range field") {
  Genesis genesis;
  genesis.shards = 0;
  REQUIRE_FALSE(validate(genesis));
  CHECK(validate(genesis).error().message == "[genesis] shards is 0, but must be 1 to 4096");
  genesis = {};
  genesis.handler_effect_bytes = genesis.message_bytes;
  CHECK_FALSE(validate(genesis));
  CHECK_FALSE(decode_genesis(encode(genesis)));
}

Result<Genesis> decode_built(const flatbuffers::FlatBufferBuilder& fbb) {
  return decode_genesis(std::as_bytes(std::span(fbb.GetBufferPointer(), fbb.GetSize())));
}

TEST_CASE("decoding rejects a genesis with another state hash version") {
  flatbuffers::FlatBufferBuilder fbb;
  control::GenesisBuilder table(fbb);
  table.add_max_sessions(1);
  fbb.Finish(table.Finish());
  check_error(decode_built(fbb), ErrorCode::incompatible, "state hash version 1");
}

TEST_CASE("a genesis with the retired field idempotency_bytes is reported as old, not as corrupt") {
  flatbuffers::FlatBufferBuilder fbb;
  control::GenesisBuilder table(fbb);
  table.add_hash_version(2);
  table.add_shards(4);
  fbb.AddElement<std::uint32_t>(flatbuffers::FieldIndexToOffset(24), 1000, 0);
  fbb.Finish(table.Finish());
  CHECK(must_fail(decode_built(fbb)).message.contains("state hash version 2"));
}

TEST_CASE("decoding rejects a genesis without a hash secret") {
  flatbuffers::FlatBufferBuilder fbb;
  control::GenesisBuilder table(fbb);
  table.add_hash_version(state_hash_version);
  fbb.Finish(table.Finish());
  check_error(decode_built(fbb), ErrorCode::incompatible, "no hash secret");
}

TEST_CASE("an upgrade keeps the hash secret, and the settings digest omits it") {
  Genesis genesis;
  genesis.hash_secret = generate_hash_secret();
  CHECK(genesis.hash_secret != generate_hash_secret());
  CHECK(next_release(genesis, genesis, 7, 2, 10).value().hash_secret == genesis.hash_secret);
  CHECK(settings_digest(genesis) == settings_digest(Genesis{}));
  CHECK(genesis_digest(genesis) != genesis_digest(Genesis{}));
}

TEST_CASE("decoding rejects a truncated or empty genesis") {
  std::vector<std::byte> payload = encode(Genesis{});
  payload.resize(payload.size() / 2);
  CHECK_FALSE(decode_genesis(payload));
  CHECK_FALSE(decode_genesis({}));
}

}  // namespace lockstep::genesis_test
