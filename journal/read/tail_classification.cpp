// SPDX-License-Identifier: Apache-2.0
#include "journal/read/tail_classification.hpp"

#include <fmt/format.h>

namespace lockstep {

const char* name_of(TailClass tail) {
  switch (tail) {
    case TailClass::clean:
      return "clean";
    case TailClass::torn:
      return "torn";
    case TailClass::ambiguous:
      return "ambiguous";
    case TailClass::corrupt:
      return "corrupt";
  }
  return "unknown";
}

TailClass classify_tail(const TailEvidence& evidence) {
  const bool was_durable = evidence.highest_durable >= evidence.bad_block || evidence.exceeds_inflight_limit() ||
                           evidence.later_segment_has_blocks || evidence.hard_state_covers;
  if (was_durable) return TailClass::corrupt;
  if (evidence.garbage || evidence.short_file) return TailClass::ambiguous;
  return evidence.data_follows ? TailClass::torn : TailClass::clean;
}

std::string describe(const Finding& finding) {
  return fmt::format("{}: offset {}, block {}, batch {}: {}: {}", finding.file, finding.offset, finding.block,
                     finding.index, name_of(finding.tail), finding.evidence);
}

}  // namespace lockstep
