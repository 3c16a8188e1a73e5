// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The symbols, sections and imports of the running executable, read with libelf. Addresses are those of this process.
/// The address of a thread-local variable is its negative offset from the thread pointer. Immutable.

#include <cstdint>
#include <map>
#include <string>

#include "base/error.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep::lint {

enum class SectionKind { code, import_stubs, constant, writable };

/// A symbol or a section.
struct Extent {
  std::string name;
  std::uintptr_t begin = 0;
  std::uint64_t bytes = 0;
  SectionKind kind = SectionKind::constant;
};

/// Sections or symbols of the executable, keyed by start address.
using Extents = std::map<std::uintptr_t, Extent>;

/// Returns the extent that contains `address`, or null.
[[nodiscard]] const Extent* extent_at(const Extents& extents, std::uintptr_t address);

struct Executable {
  std::uintptr_t bias = 0;  ///< Difference between an address in the process and in the file.
  Extents sections;
  Extents symbols;
  /// Maps the address of each pointer that the dynamic linker fills in to the name of the imported symbol.
  std::map<std::uintptr_t, std::string> imports;
};

[[nodiscard]] Result<Executable> read_executable();

// Disassembles the running x86-64 executable with objdump, and keeps the instructions that lint needs.

struct Instruction {
  std::string mnemonic;
  std::uintptr_t target = 0;  ///< The address that the instruction calls, jumps to, loads or accesses; or 0.
  bool is_indirect_call = false;
};

using Instructions = std::map<std::uintptr_t, Instruction>;

/// Returns the instructions of `parts` that have a target outside their function, call through a pointer, or break a
/// determinism rule (rules.hpp). Each part must start at an instruction. Code between the parts may be included.
[[nodiscard]] Result<Instructions> disassemble(const Executable& program, const AddressRanges& parts);

}  // namespace lockstep::lint
