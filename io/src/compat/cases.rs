//! Former names of conformance cases.

/// Defines a module of functions that forward to the renamed cases of `conformance::$module`.
macro_rules! renamed_cases {
    ($module:ident { $($old:ident => $new:ident,)* }) => {
        pub(crate) mod $module {
            $(
                #[deprecated(note = "renamed; `conformance::cases` lists the current names")]
                #[doc(hidden)]
                pub async fn $old<I: crate::Io>(env: crate::conformance::TestEnv<I>) {
                    crate::conformance::$module::$new(env).await;
                }
            )*
        }
    };
}

renamed_cases!(disk {
    what_is_written_is_read => read_returns_written_data,
    pieces_are_written_one_after_the_other => vectored_write_is_contiguous,
    more_pieces_than_one_call_takes_are_all_written => vectored_write_above_iov_max_is_complete,
    large_and_small_writes_in_turn_are_read_whole_wherever_they_meet =>
        reads_span_alternating_large_and_small_writes,
    what_was_cut_or_written_anew_reads_as_it_is_now =>
        read_after_truncate_or_overwrite_returns_new_data,
    what_is_expected_to_be_read_is_read_as_it_is_then => read_ahead_never_returns_stale_data,
    truncate_cuts => truncate_discards_the_tail,
    a_byte_more_and_a_byte_less_leave_a_file_as_it_was => extend_then_truncate_restores_the_file,
    open_for_reading_refuses_what_is_missing => open_read_of_a_missing_file_fails,
    open_read_write_refuses_what_is_missing => open_read_write_of_a_missing_file_fails,
    open_create_keeps_what_exists => open_create_keeps_existing_contents,
    open_create_new_refuses_what_exists => open_create_new_of_an_existing_file_fails,
    open_in_a_missing_folder_is_refused => open_in_a_missing_directory_fails,
    open_of_a_folder_is_refused => open_of_a_directory_fails,
    write_through_a_reading_handle_is_refused => write_through_a_read_only_handle_fails,
    rename_of_what_is_missing_is_refused => rename_of_a_missing_path_fails,
    rename_moves_a_folder_with_what_is_in_it => rename_moves_a_directory_with_its_contents,
    removed_name_may_be_made_anew => removed_file_can_be_recreated,
    remove_of_what_is_missing_is_refused => remove_of_a_missing_path_fails,
    remove_dir_all_takes_all_with_it => remove_dir_all_is_recursive,
    list_is_sorted_and_tells_files_from_folders => list_is_sorted_and_flags_directories,
    list_of_what_is_missing_is_refused => list_of_a_missing_directory_fails,
    metadata_tells_length_and_kind => metadata_reports_length_and_kind,
    metadata_of_what_is_missing_is_refused => metadata_of_a_missing_path_fails,
    sync_dir_succeeds_and_needs_a_folder => sync_dir_succeeds_only_on_a_directory,
    free_and_total_space_are_told => free_and_total_space_are_reported,
    a_held_lock_refuses_a_second => second_lock_on_a_file_fails,
    replace_puts_all_or_nothing_and_cleans_up =>
        replace_sets_the_contents_and_leaves_no_temporary_file,
    writes_at_once_to_separate_places_all_arrive => concurrent_disjoint_writes_are_all_applied,
});

renamed_cases!(net {
    connect_to_nobody_is_refused => connect_without_a_listener_fails,
    a_taken_port_is_refused => listen_on_a_bound_port_fails,
    a_dropped_listener_refuses => dropped_listener_keeps_accepted_connections_open,
    half_close_lets_the_other_way_go_on => half_close_keeps_the_other_direction_open,
    what_was_sent_before_the_close_arrives => data_sent_before_close_is_delivered,
    writes_push_back_when_nobody_reads => writes_block_when_the_peer_does_not_read,
    a_reader_lets_a_pushed_back_writer_go_on => blocked_write_resumes_when_the_peer_reads,
});

renamed_cases!(clock {
    sleep_lasts_at_least_as_long_as_asked => sleep_lasts_at_least_its_duration,
    timeout_ends_what_never_does => timeout_expires_on_a_pending_future,
    timeout_gives_what_is_ready_in_time => timeout_returns_an_output_that_is_ready_in_time,
});

renamed_cases!(task {
    tasks_run_beside_each_other => tasks_run_concurrently,
    a_task_at_the_disk_reads_writes_syncs_and_sleeps => disk_task_can_read_write_sync_and_sleep,
});
