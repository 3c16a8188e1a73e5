// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Disassembles the running x86-64 executable with objdump, and keeps the instructions that lint needs.

#include <cstdint>
#include <map>
#include <string>

#include "replay/lint/executable.hpp"

namespace lockstep::lint {

struct Instruction {
  std::string mnemonic;
  std::uintptr_t target = 0;  ///< The address that the instruction calls, jumps to, loads or accesses; or 0.
  bool is_indirect_call = false;
};

using Instructions = std::map<std::uintptr_t, Instruction>;

/// Returns the instructions that have a target outside their function, call through a pointer, or break a determinism
/// rule (rules.hpp).
[[nodiscard]] Result<Instructions> disassemble(const Executable& program);

}  // namespace lockstep::lint
