// SPDX-License-Identifier: Apache-2.0
#include "replay/core/evidence.hpp"

#include <doctest/doctest.h>

#include <cstring>

#include "journal/testing/golden.hpp"

namespace lockstep::evidence_test {

Evidence example() {
  struct {
    EvidenceRecord record{.bytes = 152,
                          .info = {.id = {7, 2, 1}, .key = 3, .cause_seq = 19, .actor_type = 5, .message_type = 6}};
    EvidencePart step{.at = 1, .bytes_and_kind = 48 << 8};
    std::uint64_t unused_old_and_new[6] = {0, 0, 50, 0, 51, 0};
    EvidencePart effects{.bytes_and_kind = 32 << 8 | std::to_underlying(EvidencePart::Kind::effect)};
    EffectHeader effect{.message_type = 8};
  } const invocation;
  const RecordedEvidence rings[] = {
      {.chunks = {std::as_bytes(std::span(&invocation, 1))}, .first_batch = 4, .last_batch = 8},
      {.first_batch = 6, .last_batch = 9}};
  return {2, "build=1\n$TZ=00ff\n", rings};
}

TEST_CASE("evidence matches its golden file, and covers the batches that all executors recorded") {
  const std::string text = golden("replay/testing/evidence.hex", example().bytes());
  CHECK(text == dump(example().bytes()));
  const Evidence read = Evidence::decode(undump(text)).value();
  CHECK(BatchRange{5, 8}.is_covered_by(read));
  CHECK_FALSE(BatchRange{4, 8}.is_covered_by(read));
  CHECK_FALSE(BatchRange{5, 9}.is_covered_by(read));
}

TEST_CASE("evidence with a flipped bit is rejected, and a forged checksum does not admit a part out of bounds") {
  const Evidence original = example();
  for (std::size_t bit = 0; bit < 8 * original.bytes().size(); ++bit) {
    std::vector<std::byte> bytes(original.bytes().begin(), original.bytes().end());
    bytes[bit / 8] ^= std::byte{1} << (bit % 8);
    REQUIRE_FALSE(Evidence::decode(bytes).has_value());
    const Digest checksum = xxh3_128(std::span(bytes).subspan(sizeof(Digest)));
    std::memcpy(bytes.data(), &checksum, sizeof checksum);
    const auto forged = Evidence::decode(bytes);
    if (!forged) continue;
    const auto require_inside = [&](std::span<const std::byte> data) {
      REQUIRE(std::to_address(data.end()) <= std::to_address(forged->bytes().end()));
    };
    for (const EvidenceRecord& record : forged->records()) {
      for (const EvidencePart& part : record.parts()) require_inside(part.data());
      for (const auto effect : recorded_effects(record)) require_inside(effect);
      CHECK(for_each_write(record, [&](std::uint64_t, const std::byte*, auto written) { require_inside(written); }));
    }
  }
}

TEST_CASE("host differences include changed and missing names") {
  CHECK(host_differences("build=1\n$A=2\n$B=3\n\n", "build=1\n$A=4\n$C=3\n") ==
        std::vector<std::string>{"$A", "$B", "$C"});
}

}  // namespace lockstep::evidence_test
