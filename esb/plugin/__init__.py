"""The plugin system: the interfaces of components, their registry, and the time limits for their code.

A component is a source, a target, a step or a codec. A plugin is a module that declares components, and it imports all
names from `esb`. A call that returns has done its work, and a call that raises has not.

To write a plugin, read in this order:

1. `hookspecs.py`: the hooks through which a plugin offers its components.
2. `component.py`: the declaration of a component. `option_types.py` has the types for its options.
3. `sources.py`, `targets.py`, `steps.py`, `remote_steps.py` or `codecs.py`: the interface of the opened component.
   `members.py` lists its optional members.
4. `context.py`: the services of the bus. `compiled.py` has the expressions and templates that they return.
5. `samples.py`: the material with which `esb plugin check` tries the component.

The other modules have one topic each:

- Parts of a declaration: `declarations/`.
- Tools for components: `callers.py`, `child_process.py`, `expiry.py`, `known_documents.py`, `miss_log.py`, `mounts.py`,
  `reply_headers.py`.
- Plugins are found and loaded: `registry.py`, then `local_files.py`, `on_demand.py`, `validation.py`, `extras.py`,
  `lazy_imports.py`.
- Their code is called: `blocking_adapter.py`, `plain_calls.py`, `secret_readers.py`,
  `thread_shares.py`.
- A former name is refused: `renames.py`, `renamed_members.py`.
- Code computes for too long: `watchdog.py`, then `time_meter.py`, `process_clock.py`, `loop_budget.py`,
  `loop_affinity.py`.
- Code waits for too long: `deadlines.py`, `progress.py`, `stragglers.py`.
- The process crashes during a delivery: `activity.py`, `unsent_attempts.py`.
"""
