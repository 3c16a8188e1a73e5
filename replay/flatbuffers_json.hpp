// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Converts FlatBuffers text to standard JSON. FlatBuffers prints invalid UTF-8 as \xNN and non-finite numbers as bare
/// words. Such strings become {"base64": "..."}, and such numbers become strings ("nan", "-inf"). Thread-safe.

#include <string>
#include <string_view>

namespace lockstep {

/// `text` is the output of flatbuffers::GenerateText with strict_json and allow_non_utf8.
[[nodiscard]] std::string valid_json(std::string_view text);

}  // namespace lockstep
